# One Millrace server with authentication, which only this machine can reach. See docs/install.md.
# Build the image with `make image`, and then run:
#   docker compose up --detach --wait
#   docker compose exec millrace cat /data/admin-token    # the token that the first start creates
name: millrace

services:
  millrace:
    image: ${MILLRACE_IMAGE:-millrace}
    # No registry has the image, so an image of the same name in a registry would not be Millrace.
    pull_policy: never
    restart: unless-stopped
    ports:
      # Docker's published ports bypass the host's firewall. Configure TLS before you remove the address.
      - 127.0.0.1:${MILLRACE_PORT:-8420}:8420
    environment:
      MILLRACE_STOP_TIMEOUT: 30s
    # The server can take ten seconds longer than its stop timeout.
    stop_grace_period: 45s
    volumes:
      - data:/data
      - connectors:/etc/millrace/connectors
    read_only: true
    tmpfs:
      - /tmp:size=512m,mode=1777
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    logging:
      driver: json-file
      options: {max-size: 20m, max-file: "5"}

volumes:
  data:
  connectors:
