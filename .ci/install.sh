# The stages that install tools, and their helpers. .ci/run sources this file.

stage_compiler() { install_missing gcc:gcc python3:python3 jq:jq; }

# Tools for the cost check and the end-to-end tests.
stage_packages() {
    install_missing make:make setpriv:util-linux curl:curl ip:iproute2 iptables:iptables nft:nftables conntrack:conntrack \
        sshd:openssh-server ssh:openssh-client sysctl:procps openssl:openssl \
        redis-server:redis-server redis-benchmark:redis-tools '/usr/lib/postgresql/*/bin/initdb:postgresql' \
        gunicorn:gunicorn dnsmasq:dnsmasq-base rsyslogd:rsyslog gtlsserver:ngtcp2-server gtlsclient:ngtcp2-client \
        mariadb-install-db:mariadb-server-core mariadb:mariadb-client-core \
        nginx:nginx-light /usr/lib/nginx/modules/ngx_stream_module.so:libnginx-mod-stream haproxy:haproxy \
        php-cgi:php-cgi certbot:certbot /usr/lib/python3/dist-packages/certbot_nginx:python3-certbot-nginx \
        varnishtest:varnish htpasswd:apache2-utils promtool:prometheus goaccess:goaccess \
        iperf3:iperf3 wrk:wrk h2load:nghttp2-client slowhttptest:slowhttptest \
        pebble:pebble knotd:knot kdig:knot-dnsutils named:bind9 caddy:caddy faketime:faketime \
        git:git \
        chromium:chromium chromedriver:chromium-driver strace:strace valgrind:valgrind systemd-analyze:systemd \
        /usr/lib/python3/dist-packages/jwt:python3-jwt /usr/lib/python3/dist-packages/cryptography:python3-cryptography \
        /usr/lib/python3/dist-packages/jsonschema:python3-jsonschema /usr/lib/python3/dist-packages/yaml:python3-yaml
    command -v pebble-recent || install_recent_pebble
    # An OIDC issuer. Debian has no package for it.
    command -v vault || micromamba create --yes --quiet --prefix "$tools/vault" --channel conda-forge vault ||
        { echo 'install Vault, or micromamba to download it'; return 1; }
    install_python_packages aioquic aioquic==1.10.0
    install_python_packages otlp opentelemetry-proto==1.46.2 grpcio==1.86.1
    # Service discovery APIs. Debian has packages for only some of them.
    hash consul etcd kube-apiserver kubectl 2>/dev/null ||
        micromamba create --yes --quiet --prefix "$tools/discovery" --channel conda-forge \
            consul=1.7 etcd=3.4 kubernetes-server=1.34 kubernetes-client=1.34 ||
        { echo 'install Consul, etcd, kube-apiserver and kubectl, or micromamba to download them'; return 1; }
}

# The additional tools of the release tier.
stage_release_packages() {
    install_missing docker:docker.io docker-compose:docker-compose debootstrap:debootstrap lintian:lintian \
        testssl:testssl.sh sslscan:sslscan spin:spin dnsperf:dnsperf sockperf:sockperf \
        ansible-playbook:ansible-core \
        lighttpd:lighttpd /usr/share/tomcat10/bin/catalina.sh:tomcat10-common /usr/bin/django-admin:python3-django \
        /usr/lib/python3/dist-packages/pyftpdlib:python3-pyftpdlib
    # Replicated databases and their clients.
    install_missing patroni:patroni /usr/bin/etcd:etcd-server wsrep_sst_rsync:mariadb-server \
        /usr/lib/python3/dist-packages/{etcd:python3-etcd,psycopg2:python3-psycopg2,pymysql:python3-pymysql,redis:python3-redis}
    # An S3 server, and a client that verifies checksums, which Debian 12's boto3 does not do by default.
    command -v minio || micromamba create --yes --quiet --prefix "$tools/minio" --channel conda-forge minio-server=2025.01 ||
        { echo 'install MinIO, or micromamba to download it'; return 1; }
    install_python_packages boto3 boto3==1.45.10 botocore==1.45.10
    # Two OpenID providers, and the proxy that benches/sign_in.py compares with. Glewlwyd's package would otherwise set up a database.
    command -v glewlwyd || debconf-set-selections <<<'glewlwyd glewlwyd/config_type select No configuration'
    install_missing /usr/share/doc/dbconfig-no-thanks:dbconfig-no-thanks glewlwyd:glewlwyd
    install_python_packages oauth-toolkit django-oauth-toolkit==3.4.1 'django==5.2.*'
    command -v oauth2-proxy || micromamba create --yes --quiet --prefix "$tools/oauth2-proxy" --channel conda-forge oauth2-proxy=7.15 ||
        { echo 'install oauth2-proxy, or micromamba to download it'; return 1; }
    docker info >/dev/null 2>&1 || start_docker
    # For deploy/package. It runs for a second, so it is not worth optimizing.
    cargo deb --version 2>/dev/null || cargo install --locked --debug --no-default-features cargo-deb
}

# Takes PROGRAM:PACKAGE or /FILE_GLOB:PACKAGE pairs, and installs the packages whose program or file is missing.
install_missing() {
    local missing=() pair
    for pair; do
        case $pair in
        /*) compgen -G "${pair%:*}" ;;
        *) command -v "${pair%:*}" ;;
        esac >/dev/null || missing+=("${pair##*:}")
    done
    [ ${#missing[@]} -gt 0 ] || return 0
    [ "$(id -u)" = 0 ] || { echo "install these packages as root: ${missing[*]}"; return 1; }
    (
        # Keep the packages from starting their services.
        policy=/usr/sbin/policy-rc.d
        if [ ! -e $policy ]; then
            printf '#!/bin/sh\nexit 101\n' >$policy
            chmod +x $policy
            trap 'rm -f $policy' EXIT
        fi
        apt-get update -q
        # Without the option, dpkg waits for the disk after every package.
        apt-get install -q -y --no-install-recommends -o Dpkg::Options::=--force-unsafe-io "${missing[@]}"
    )
}

# Takes a NAME and packages that Debian 12 lacks. Only the interpreter NAME-python can import them.
install_python_packages() {
    local directory=$tools/$1 interpreter=$tools/$1/bin/$1-python
    [ ! -x "$interpreter" ] || return 0
    install_missing /usr/lib/python3/dist-packages/pip:python3-pip
    /usr/bin/python3 -m pip install --quiet --upgrade --only-binary :all: --target "$directory/lib" "${@:2}"
    mkdir -p "$directory/bin"
    printf '#!/bin/sh\nPYTHONPATH="${0%%/*}/../lib" exec /usr/bin/python3 "$@"\n' >"$interpreter"
    chmod +x "$interpreter"
}

# Debian 12's Pebble has no renewal information or profiles.
install_recent_pebble() {
    unpack_from_debian_14 "$tools/pebble/files" pebble
    install -D "$tools/pebble/files/usr/bin/pebble" "$tools/pebble/bin/pebble-recent"
}

# Current releases of nginx and HAProxy, for the benchmarks. They run with the C library of their own distribution.
stage_current_peers() {
    local root=$tools/peers/files program libraries
    [ ! -x "$tools/peers/haproxy" ] || return 0
    unpack_from_debian_14 "$root" nginx libnginx-mod-stream haproxy
    libraries=$root/usr/lib/$(gcc -print-multiarch)
    ln -sf "$root/usr/lib/nginx/modules/ngx_stream_module.so" "$tools/peers/"
    for program in nginx haproxy; do
        printf '#!/bin/sh\nexec "%s" --library-path "%s" "%s" "$@"\n' \
            "$libraries"/ld-linux-*.so.? "$libraries" "$root/usr/sbin/$program" >"$tools/peers/$program"
        chmod +x "$tools/peers/$program"
    done
}

# Takes a DIRECTORY and packages, and unpacks them there with their dependencies. The package lists are separate, so that the
# host's APT sources stay unchanged.
unpack_from_debian_14() (
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    mkdir -p "$1" "$work"/{lists/partial,archives/partial,parts}
    touch "$work/status"
    source /etc/os-release
    mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' "Release: $VERSION_CODENAME" | sed -n 1p)
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg target=Packages] $mirror forky main" >"$work/sources.list"
    options=(-q -o "Dir::Etc::SourceList=$work/sources.list" -o "Dir::Etc::SourceParts=$work/parts"
        -o "Dir::State::Lists=$work/lists" -o "Dir::State::Status=$work/status" -o "Dir::Cache=$work")
    apt-get "${options[@]}" update
    apt-get "${options[@]}" install --yes --download-only --no-install-recommends "${@:2}"
    for package in "$work"/archives/*.deb; do
        dpkg-deb --extract "$package" "$1"
    done
)

# QEMU, a kernel and BusyBox. They are only unpacked, because installing QEMU could remove a newer qemu-utils.
stage_vm_packages() (
    install_missing gcc:gcc python3:python3
    [ ! -d "$tools/vm" ] || return 0
    work=$(mktemp -d "$tools/vm.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    cd "$work"
    [ "$(id -u)" != 0 ] || apt-get update -q
    kernel=$(apt-cache depends linux-image-cloud-amd64 | awk '$1 == "Depends:" { print $2; exit }')
    missing=$(apt-get install --simulate --no-install-recommends qemu-system-x86 | awk '$1 == "Inst" { print $2 }')
    apt-get download -q $(printf '%s\n' "$kernel" busybox-static qemu-system-{x86,common,data} seabios $missing | sort -u)
    for package in *.deb; do
        dpkg-deb --extract "$package" files
    done
    mv files "$tools/vm"
)

# The root file system of a VM that runs the package: a minimal Debian with systemd, firewalls and the kernel's modules.
stage_vm_root() (
    install_missing debootstrap:debootstrap mke2fs:e2fsprogs
    [ ! -d "$tools/vm-root" ] || return 0
    work=$(mktemp -d "$tools/vm-root.XXXXXX")
    trap 'rm -rf --one-file-system "$work"' EXIT
    source /etc/os-release
    debootstrap --variant=minbase --include=systemd,systemd-sysv,kmod,procps,iproute2,nftables,iptables,conntrack,ufw,python3 \
        "$VERSION_CODENAME" "$work/root"
    rm -r "$work"/root/var/cache/apt/archives/*.deb "$work"/root/var/lib/apt/lists/*
    modules=$(find "$tools/vm" -type d -path '*/lib/modules/*' -prune)
    mkdir -p "$work/root/lib/modules"
    cp -a "$modules" "$work/root/lib/modules/"
    chroot "$work/root" depmod "${modules##*/}"
    mv "$work/root" "$tools/vm-root"
)

start_docker() {
    echo 'starting the Docker daemon'
    service docker start || setsid dockerd >/var/log/dockerd.log 2>&1 </dev/null &
    for _ in $(seq 30); do
        docker info >/dev/null 2>&1 && return
        sleep 1
    done
    echo 'the Docker daemon did not start within 30 s'
    return 1
}
