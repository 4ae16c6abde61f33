#!/usr/bin/env bash
# Runs one application in the foreground, with its data in the current directory.
set -euo pipefail
files=$(dirname "$0")

case $1 in
minio)
    export MINIO_ROOT_USER=ann MINIO_ROOT_PASSWORD=test-password
    export MINIO_UPDATE=off MINIO_CALLHOME_ENABLE=off MINIO_BROWSER=off
    # This skips the preallocation of buffers.
    export MINIO_CI_CD=on
    exec minio server --quiet --address 127.0.0.1:9000 --certs-dir certs data
    ;;
tomcat)
    cp -r "$files"/tomcat/* .
    mkdir temp
    export CATALINA_BASE=$PWD JAVA_OPTS='-Xmx128m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData'
    exec /usr/share/tomcat10/bin/catalina.sh run
    ;;
django)
    exec /usr/bin/python3 "$files/django_site.py"
    ;;
git)
    for name in public private; do
        git init --quiet --bare --initial-branch main $name.git
        git -C $name.git config http.receivepack true
    done
    GIT_EXEC_PATH=$(git --exec-path) exec lighttpd -D -f "$files/lighttpd.conf"
    ;;
prometheus)
    echo 'scrape_configs: []' >prometheus.yml
    printf 'orders{path="/a/../b;c"} 42 1000\n# EOF\n' >samples
    promtool tsdb create-blocks-from openmetrics samples data
    exec prometheus --config.file prometheus.yml --storage.tsdb.path data \
        --web.listen-address 127.0.0.1:9090 --web.external-url https://localhost/prometheus
    ;;
esac
