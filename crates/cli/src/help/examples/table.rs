//! The examples of every command.

/// A description and a command line.
pub(crate) type Example = (&'static str, &'static str);

/// Each command's full name and its examples. Lines must fit into an 80-column terminal.
#[rustfmt::skip]
pub(super) const EXAMPLES: &[(&str, &[Example])] = &[
    ("tidegate", &[
        ("Try a three-node cluster on this host", "tidegate demo"),
        ("Write a configuration", "tidegate init --http --backend 10.0.1.1:8081"),
        ("Run a node with that configuration", "tidegate run lb.yaml"),
    ]),
    ("tidegate run", &[
        ("Run a node in the foreground", "tidegate run lb.yaml"),
        ("Start from the last good configuration if the file is invalid",
            "tidegate run lb.yaml --last-good ./last-good"),
    ]),
    ("tidegate check", &[
        ("Validate a file", "tidegate check lb.yaml"),
        ("Also verify that the service user can read the referenced files",
            "tidegate check --as tidegate /etc/tidegate/lb.yaml"),
    ]),
    ("tidegate init", &[
        ("Balance HTTP requests across two backends",
            "tidegate init --http --backend 10.0.1.1:8081 --backend 10.0.1.2:8081"),
        ("Serve HTTPS with a certificate from Let's Encrypt",
            "tidegate init --domain example.com --backend 10.0.1.1:8081"),
        ("Start the first node of a cluster with shared rules and a floating IP",
            "tidegate init --shared-config --floating-ip 10.0.0.100 --start"),
        ("Write the rules for that cluster",
            "tidegate init --rules-only --domain example.com --backend 10.0.1.1:8081"),
    ]),
    ("tidegate invite", &[
        ("Print the command for a new host", "tidegate invite"),
        ("Get the token in a script", "tidegate invite --json"),
    ]),
    ("tidegate join", &[
        ("Join through the member that issued the token", "tidegate join 10.0.0.1 TOKEN"),
        ("Read the token from a file", "tidegate join 10.0.0.1 --token-file invitation"),
    ]),
    ("tidegate backup", &[
        ("Back up the cluster", "tidegate backup /var/backups/tidegate.tar.gz"),
        ("Write the archive to standard output", "tidegate backup -"),
        ("Use a node with another admin port", "tidegate backup backup.tar.gz --admin http://127.0.0.1:9901"),
    ]),
    ("tidegate restore", &[
        ("Check a backup", "tidegate restore --verify backup.tar.gz"),
        ("Restore the cluster on a new host", "tidegate restore backup.tar.gz"),
    ]),
    ("tidegate import", &[
        ("Translate an nginx configuration", "tidegate import nginx /etc/nginx/nginx.conf"),
        ("Translate a HAProxy configuration", "tidegate import haproxy haproxy.cfg"),
    ]),
    ("tidegate doctor", &[
        ("Diagnose the local node", "tidegate doctor"),
        ("Diagnose a node whose configuration is in another file",
            "tidegate doctor --config site.yaml"),
    ]),
    ("tidegate apply", &[
        ("Preview a change", "tidegate apply --dry-run rules.yaml"),
        ("Activate the rules on every node", "tidegate apply rules.yaml"),
        ("Fail if someone else has applied a change since revision 7",
            "tidegate apply --expect 7 rules.yaml"),
    ]),
    ("tidegate config", &[
        ("Show the running settings that differ from the defaults",
            "tidegate config show --changed"),
        ("Undo the last apply", "tidegate config rollback"),
    ]),
    ("tidegate config show", &[
        ("Show the running settings that differ from the defaults",
            "tidegate config show --changed"),
        ("Show one rule of a file, with its defaults",
            "tidegate config show --file lb.yaml --rule web"),
    ]),
    ("tidegate config schema", &[
        ("Save the schema for an editor", "tidegate config schema > tidegate.schema.json"),
    ]),
    ("tidegate config history", &[
        ("List the revisions that can be restored", "tidegate config history"),
    ]),
    ("tidegate config diff", &[
        ("Compare revisions 3 and 5", "tidegate config diff 3 5"),
    ]),
    ("tidegate config rollback", &[
        ("Undo the last apply", "tidegate config rollback"),
        ("Preview a return to revision 3", "tidegate config rollback 3 --dry-run"),
        ("Also restore the passwords of revision 3", "tidegate config rollback 3 --restore-files"),
    ]),
    ("tidegate config export", &[
        ("Recover the rules and their files from a node", "tidegate config export recovered"),
    ]),
    ("tidegate demo", &[
        ("Run the demo until you press Ctrl-C", "tidegate demo"),
        ("Also print the commands for routing, caching and overload", "tidegate demo --all"),
    ]),
    ("tidegate members", &[
        ("List the members that the local node knows", "tidegate members"),
        ("Query a node on another host",
            "tidegate members --admin https://lb2.example.com:9900 --token-file token"),
    ]),
    ("tidegate ips", &[
        ("Show which node holds each address", "tidegate ips"),
    ]),
    ("tidegate ips move", &[
        ("Move an address to another node", "tidegate ips move 10.0.0.100 lb2"),
    ]),
    ("tidegate certificates", &[
        ("Show expiry dates and the errors of failed orders", "tidegate certificates"),
    ]),
    ("tidegate certificates show", &[
        ("Find out why a domain has no certificate", "tidegate certificates show shop.example.net"),
    ]),
    ("tidegate certificates order", &[
        ("Prepare a new customer's domains", "tidegate certificates order example.net www.example.net"),
    ]),
    ("tidegate certificates renew", &[
        ("Retry an order after correcting the DNS record",
            "tidegate certificates renew example.com"),
    ]),
    ("tidegate certificates delete", &[
        ("Stop serving a former customer's domain", "tidegate certificates delete shop.example.net"),
    ]),
    ("tidegate certificates export", &[
        ("Copy a certificate and its key for a mail server",
            "tidegate certificates export mail.example.com --dir /etc/postfix/tls"),
    ]),
    ("tidegate backends", &[
        ("List all backends", "tidegate backends"),
        ("List the backends of the route `api` in the rule `web`",
            "tidegate backends --rule web/api"),
    ]),
    ("tidegate limits", &[
        ("Show the limits of every node", "tidegate limits --all-nodes"),
        ("List the five clients with the most rejections", "tidegate limits --clients --top 5"),
    ]),
    ("tidegate limits show", &[
        ("Show the usage of a client address", "tidegate limits show 203.0.113.7"),
        ("Keep an API key out of the shell history", "tidegate limits show --rule api < key.txt"),
    ]),
    ("tidegate limits reset", &[
        ("Restore a client's quota in one rule", "tidegate limits reset 203.0.113.7 --rule api"),
    ]),
    ("tidegate rules", &[
        ("Show the traffic of the whole cluster", "tidegate rules --all-nodes"),
    ]),
    ("tidegate explain", &[
        ("Find out which route a request takes", "tidegate explain https://example.com/api -X POST"),
        ("Test a file without a node", "tidegate explain -c lb.yaml --json https://example.com/"),
    ]),
    ("tidegate notify", &[
        ("Send a sample message to each webhook", "tidegate notify test"),
    ]),
    ("tidegate notify test", &[
        ("Send a sample message to each webhook", "tidegate notify test"),
    ]),
    ("tidegate cache", &[
        ("Find out why a page is not cached", "tidegate cache explain https://example.com/page"),
    ]),
    ("tidegate cache explain", &[
        ("Find out why a page is not cached", "tidegate cache explain https://example.com/page"),
        ("Show which nodes have stored a file",
            "tidegate cache explain https://example.com/app.js --all-nodes"),
    ]),
    ("tidegate connections", &[
        ("List the ten connections that have transferred the most data",
            "tidegate connections --limit 10"),
        ("List a backend's connections, oldest first",
            "tidegate connections --backend 10.0.1.1:8081 --sort oldest"),
    ]),
    ("tidegate connections kill", &[
        ("Close the connections from a network",
            "tidegate connections kill --client 203.0.113.0/24"),
    ]),
    ("tidegate status", &[
        ("Show whether the local node is ready, and any problems", "tidegate status"),
        ("Add details such as the configuration digest", "tidegate status --verbose"),
        ("Print the status for a script", "tidegate status --json"),
    ]),
    ("tidegate top", &[
        ("Monitor the cluster through the local node", "tidegate top"),
    ]),
    ("tidegate dashboard", &[
        ("Print a sign-in link for the local node", "tidegate dashboard"),
    ]),
    ("tidegate events", &[
        ("Print events as they happen", "tidegate events --follow"),
        ("List the backend failures of the last day",
            "tidegate events --since 24h --kind backend_down"),
    ]),
    ("tidegate tail", &[
        ("Follow the server errors of one rule", "tidegate tail --rule api --status 5xx"),
        ("Follow the slow requests of one client, as JSON",
            "tidegate tail --client 203.0.113.7 --slower-than 500ms --format json"),
        ("Find the subnets that send the most requests", "tidegate tail --group-by subnet"),
    ]),
    ("tidegate ban", &[
        ("Block an address for ten minutes", "tidegate ban 203.0.113.7 --for 10m"),
        ("Block a network, and close its open connections", "tidegate ban 203.0.113.0/24 --cut"),
    ]),
    ("tidegate unban", &[
        ("Remove the ban on a network", "tidegate unban 203.0.113.0/24"),
    ]),
    ("tidegate bans", &[
        ("List the banned clients", "tidegate bans"),
    ]),
    ("tidegate drain", &[
        ("Take a backend out of service for maintenance", "tidegate drain 10.0.1.1:8081"),
        ("Wait until its connections have ended, for example before a deployment",
            "tidegate drain 10.0.1.1:8081 --wait"),
        ("Drain it in one rule, and close its open connections",
            "tidegate drain 10.0.1.1:8081 --rule web --cut"),
    ]),
    ("tidegate undrain", &[
        ("Return a backend to service after maintenance", "tidegate undrain 10.0.1.1:8081"),
    ]),
    ("tidegate backend", &[
        ("Add a backend without editing the configuration",
            "tidegate backend add 10.0.1.3:8081 --rule web"),
        ("Remove that backend again", "tidegate backend remove 10.0.1.3:8081"),
    ]),
    ("tidegate backend add", &[
        ("Add a backend to a rule", "tidegate backend add 10.0.1.3:8081 --rule web"),
        ("Add a backend with weight 2 to a route",
            "tidegate backend add 10.0.1.3:8081 --rule web --route api --weight 2"),
    ]),
    ("tidegate backend remove", &[
        ("Remove a backend from a rule", "tidegate backend remove 10.0.1.3:8081 --rule web"),
    ]),
    ("tidegate backend weight", &[
        ("Send a backend three times the traffic of a backend with weight 1",
            "tidegate backend weight 10.0.1.1:8081 3"),
    ]),
    ("tidegate split", &[
        ("Send 20% to a canary", "tidegate split site/shop app=80 app-next=20"),
    ]),
    ("tidegate purge", &[
        ("Purge one URL", "tidegate purge https://example.com/index.html"),
        ("Purge every URL under a path, for all host names", "tidegate purge --prefix /assets/"),
        ("Purge the responses that the backend tagged", "tidegate purge --tag product-42"),
    ]),
    ("tidegate health", &[
        ("Exit 0 if the local node is ready", "tidegate health"),
    ]),
    ("tidegate reload", &[
        ("Reload the local node, and show what changed", "tidegate reload"),
    ]),
    ("tidegate upgrade", &[
        ("Switch to the newly installed binary", "tidegate upgrade"),
        ("Allow the new process more time to start", "tidegate upgrade --timeout 90s"),
    ]),
    ("tidegate leave", &[
        ("Shut down the local node", "tidegate leave"),
    ]),
    ("tidegate maintenance", &[
        ("Prepare this host for a reboot", "tidegate maintenance on"),
        ("Return another node to service", "tidegate maintenance off lb2"),
    ]),
    ("tidegate forget", &[
        ("Remove a failed node from the cluster", "tidegate forget lb3"),
    ]),
    ("tidegate tokens", &[
        ("Create a token for Prometheus", "tidegate tokens create prometheus --role read"),
    ]),
    ("tidegate tokens create", &[
        ("Let an application issue keys", "tidegate tokens create signup --role api-keys --store customers"),
    ]),
    ("tidegate tokens list", &[
        ("Show the valid tokens", "tidegate tokens list"),
    ]),
    ("tidegate tokens revoke", &[
        ("Revoke a leaked token", "tidegate tokens revoke signup"),
    ]),
    ("tidegate api-keys", &[
        ("Create a key for a customer", "tidegate api-keys add acme --file keys.csv"),
    ]),
    ("tidegate api-keys add", &[
        ("Create a key with a plan", "tidegate api-keys add acme --file keys.csv --set plan=pro"),
        ("Create a key on all nodes", "tidegate api-keys add acme --store customers"),
        ("Create a key that expires", "tidegate api-keys add trial --set expires=2030-01-31"),
    ]),
    ("tidegate api-keys set", &[
        ("Change a plan", "tidegate api-keys set acme --store customers --set plan=team"),
    ]),
    ("tidegate api-keys remove", &[
        ("End an account", "tidegate api-keys remove acme --store customers"),
    ]),
    ("tidegate api-keys import", &[
        ("Move from a file to a store", "tidegate api-keys import --file keys.csv --store customers"),
    ]),
    ("tidegate api-keys export", &[
        ("Print a store as a keys file", "tidegate api-keys export --store customers"),
    ]),
    ("tidegate api-keys list", &[
        ("Show the IDs of a user's keys", "tidegate api-keys list acme --file keys.csv"),
    ]),
    ("tidegate api-keys reinstate", &[
        ("Undo the last revocation of a user's keys", "tidegate api-keys reinstate acme"),
    ]),
    ("tidegate api-keys revoke", &[
        ("Revoke the old key after a rotation", "tidegate api-keys revoke --id 9f86d081884c"),
        ("Revoke all keys of a user", "tidegate api-keys revoke acme --file keys.csv"),
    ]),
    ("tidegate keys", &[
        ("Create the key file of a new cluster", "tidegate keys generate"),
        ("Replace the key of a running cluster", "tidegate keys rotate"),
    ]),
    ("tidegate keys rotate", &[
        ("Replace the key on all nodes", "tidegate keys rotate"),
    ]),
    ("tidegate keys export", &[
        ("Back up the current keys", "tidegate keys export --output backup.keys"),
        ("Update this node's key file after a rotation",
            "tidegate keys export --output /etc/tidegate/cluster.keys"),
    ]),
    ("tidegate keys generate", &[
        ("Create the key file once, then copy it to every node",
            "tidegate keys generate --file /etc/tidegate/cluster.keys"),
        ("Create the key file for a cluster that has run without a key",
            "tidegate keys generate --keep-usage --file /etc/tidegate/cluster.keys"),
    ]),
    ("tidegate keys list", &[
        ("Show fingerprints to compare with those of another node",
            "tidegate keys list --file /etc/tidegate/cluster.keys"),
    ]),
    ("tidegate keys install", &[
        ("Add a new key on the first node",
            "tidegate keys install --file /etc/tidegate/cluster.keys"),
        ("Import that key on the other nodes, from a copy of the file",
            "tidegate keys install --file /etc/tidegate/cluster.keys --from new.keys"),
    ]),
    ("tidegate keys use", &[
        ("Encrypt with key 2, once every node has installed it",
            "tidegate keys use 2 --file /etc/tidegate/cluster.keys"),
    ]),
    ("tidegate keys remove", &[
        ("Remove key 1, once every node encrypts with another key",
            "tidegate keys remove 1 --file /etc/tidegate/cluster.keys"),
    ]),
    ("tidegate certs", &[
        ("Write a test CA and certificates to ./certs", "tidegate certs"),
        ("Issue another client certificate from that CA", "tidegate certs --client billing"),
    ]),
    ("tidegate backend-server", &[
        ("Run an HTTP backend",
            "tidegate backend-server --http --listen 127.0.0.1:8081 --name app1"),
        ("Run a TCP echo server", "tidegate backend-server --echo --listen 127.0.0.1:8082"),
    ]),
    ("tidegate client", &[
        ("Send five lines without TLS",
            "tidegate client --connect 127.0.0.1:8080 --plain --count 5"),
        ("Authenticate with a certificate from `tidegate certs`",
            "tidegate client --connect localhost:8443 --id client.a"),
    ]),
    ("tidegate bench", &[
        ("Measure the maximum HTTP request rate", "tidegate bench http http://127.0.0.1:8080/"),
    ]),
    ("tidegate bench http", &[
        ("Measure the maximum request rate with 100 connections",
            "tidegate bench http http://127.0.0.1:8080/ --connections 100"),
        ("Measure latency at 1,000 requests per second",
            "tidegate bench http http://127.0.0.1:8080/ --rate 1000 --duration 30s"),
    ]),
    ("tidegate bench echo", &[
        ("Measure the round-trip time of 1 KiB messages",
            "tidegate bench echo 127.0.0.1:8080 --size 1KiB"),
    ]),
    ("tidegate bench connect", &[
        ("Measure TCP connections per second", "tidegate bench connect 127.0.0.1:8080"),
        ("Measure full TLS handshakes per second",
            "tidegate bench connect localhost:8443 --tls --ca certs/ca.crt"),
    ]),
    ("tidegate bench source", &[
        ("Upload through a rule whose backend is `bench sink --listen`",
            "tidegate bench source 127.0.0.1:8080"),
        ("Run the backend for a download test", "tidegate bench source --listen 127.0.0.1:8081"),
    ]),
    ("tidegate bench sink", &[
        ("Download through a rule whose backend is `bench source --listen`",
            "tidegate bench sink 127.0.0.1:8080"),
        ("Run the backend for an upload test", "tidegate bench sink --listen 127.0.0.1:8081"),
    ]),
    ("tidegate completions", &[
        ("Install the completions for Bash",
            "tidegate completions bash > /etc/bash_completion.d/tidegate"),
    ]),
];
