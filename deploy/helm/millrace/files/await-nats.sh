# shellcheck shell=sh
# Defines await_nats, which returns when one of NATS_HOSTS accepts connections, or at once if there are none.
await_nats() {
  until [ -z "${NATS_HOSTS:-}" ]; do
    for host in $NATS_HOSTS; do
      if timeout 2 bash -c ": </dev/tcp/$host/4222" 2>/dev/null; then NATS_HOSTS=; fi
    done
    [ -z "$NATS_HOSTS" ] || sleep 1
  done
}
