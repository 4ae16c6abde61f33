workers: 2
rules:
  - name: welcome
    listen: "127.0.0.1:8080"
    protocol: http
    routes:
      - respond: { status: 200, body: "tidegate works. Its configuration is /etc/tidegate/lb.yaml\n", content_type: text/plain }
