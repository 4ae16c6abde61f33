#!/usr/bin/env bash
# Queries a protected Prometheus for the sample that serve.sh has stored.
set -euxo pipefail
url=https://ann:test-password@localhost/prometheus
series='orders{path="/a/../b;c"}'

[[ $(promtool query instant --time 1000 $url "$series % 40") = *'=> 2 @'* ]]
[[ $(promtool query range --start 1000 --end 1200 --step 1s $url "$series") = *'42 @[1200]'* ]]
[[ $(promtool query series --start 0 --end 2000 --match "$series" $url) = *orders* ]]
[[ $(promtool query labels --start 0 --end 2000 $url path) = '/a/../b;c' ]]
[[ $(promtool query instant https://localhost/prometheus orders 2>&1) = *401* ]]
