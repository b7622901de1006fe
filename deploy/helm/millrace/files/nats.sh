# shellcheck shell=sh
# Starts a NATS server. Its storage limit never decreases, because an expanded volume keeps its size and its data after
# a rollback.
limit_mib=${NATS_STORE_BYTES%MiB}
highest_mib=$(cat /data/store-limit-mib 2>/dev/null) || true
if [ "${highest_mib:-0}" -ge "$limit_mib" ]; then
  limit_mib=$highest_mib
else
  echo "$limit_mib" >/data/store-limit-mib || true
fi
# A volume can be smaller than requested while it is new or waiting for expansion.
volume_mib=$(($(df -Pk /data | awk 'NR == 2 { print $2 }') / 1024))
if [ "$volume_mib" -gt 0 ] && [ "$volume_mib" -lt "$limit_mib" ]; then
  limit_mib=$((volume_mib * 9 / 10))
  echo "The volume has only $volume_mib MiB, so NATS is limited to $limit_mib MiB. Expand it and restart this pod." >&2
fi
export NATS_STORE_BYTES="${limit_mib}MiB"
exec nats-server --config /etc/nats/nats-server.conf --pid /run/nats/nats.pid
