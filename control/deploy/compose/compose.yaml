# A trial on one machine: Citius, and an S3 server whose bucket is mounted at /lake. docs/quick-start.md is the guide.
name: citius-trial

services:
  bucket:
    image: chrislusf/seaweedfs:4.48
    command: [mini, -dir=/data, -bucket=lake, -ip=bucket, -master.telemetry=false, -admin.ui=false, -webdav=false]
    environment:
      AWS_ACCESS_KEY_ID: trial
      AWS_SECRET_ACCESS_KEY: trial-secret
    volumes: ["bucket:/data"]
    healthcheck:
      # S3 answers, and the bucket exists.
      test: wget -q -O /dev/null http://127.0.0.1:8333/status && wget -q -O /dev/null http://127.0.0.1:8888/buckets/lake/
      interval: 2s
      start_period: 2m

  citius:
    # From `docker load` of a release's image.
    image: localhost/citius:0.2.0
    pull_policy: never
    # Citius puts its host name into the URLs that it prints.
    hostname: localhost
    command:
      - local
      - --memory=1GiB
      - --http-listen=0.0.0.0:7702
      - --s3-listen=0.0.0.0:7703
      - --mount=/lake=s3://lake
      - --option=aws_endpoint=http://bucket:8333
      - --option=aws_allow_http=true
      - --option=aws_region=us-east-1
      - --option=aws_access_key_id=trial
      - --option=aws_secret_access_key=trial-secret
    environment:
      # To a container its host is another machine, which would need HTTPS. Remove this before you publish the ports on a network.
      CITIUS_TLS: "off"
    ports: ["127.0.0.1:7702:7702", "127.0.0.1:7703:7703"]
    volumes: ["home:/var/lib/citius"]
    cap_drop: [ALL]
    # Longer than --stop-timeout, in which the worker persists its files.
    stop_grace_period: 1m
    depends_on:
      bucket: { condition: service_healthy }
    healthcheck:
      test: [CMD, citius, cluster]
      interval: 5s
      start_period: 2m

volumes:
  bucket:
  home:
