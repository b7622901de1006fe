# What the server's container runs. Its variables come from the chart.
umask 077
# The first process of a container ignores signals that it does not expect.
trap 'exit 143' TERM
case $POD_IP in
  *:*) every='[::]' here="[$POD_IP]" ;;
  *) every=0.0.0.0 here=$POD_IP ;;
esac
export MILLRACE_LISTEN="$every:8420"

if [ -n "${MILLRACE_STORE:-}" ]; then
  export MILLRACE_ADVERTISE="$here:8420" MILLRACE_GOSSIP="$here:8421"
  # Kubernetes lets the pod's group read its secrets, and a node refuses keys that others than their owner can read.
  cat /etc/millrace/keys/cluster.key >/run/millrace/cluster.key
  cat /etc/millrace/keys/connector.key >/run/millrace/connector.key
  # Pods know their zone from Kubernetes 1.35 on, and no zone is no name of one.
  if [ -z "${MILLRACE_ZONE:-}" ]; then unset MILLRACE_ZONE; fi
  # A node gives up after 20 s without NATS, whose volumes may take longer to be made; each restart would wait longer.
  until [ -z "${NATS_HOSTS:-}" ]; do
    for host in $NATS_HOSTS; do
      if timeout 2 bash -c ": </dev/tcp/$host/4222" 2>/dev/null; then NATS_HOSTS=; fi
    done
    [ -z "$NATS_HOSTS" ] || sleep 1
  done
  exec millrace serve
fi

# A backup that was put there, or that the values name, takes the place of what is there, which is kept until the next
# one comes. What the values name does so once, for pods are restarted.
backup=
if [ -f /data/restore.tar ]; then
  backup=/data/restore.tar
elif [ -n "${RESTORE:-}" ] && [ "$RESTORE" != "$(cat /data/restored-from 2>/dev/null)" ]; then
  backup=/backups/$RESTORE
fi
if [ -n "$backup" ]; then
  rm -rf /data/restored
  if millrace restore "$backup" --data /data/restored; then
    if [ -e "$MILLRACE_DATA" ]; then
      rm -rf /data/replaced
      mv "$MILLRACE_DATA" /data/replaced
    fi
    mv /data/restored "$MILLRACE_DATA"
    rm -f /data/restore.tar
  else
    echo "Cannot restore $backup. The server is starting with its existing data." >&2
    rm -rf /data/restored
    [ ! -f /data/restore.tar ] || mv /data/restore.tar /data/restore.refused
  fi
fi
if [ -z "${RESTORE:-}" ]; then
  rm -f /data/restored-from
elif [ -n "$backup" ]; then
  echo "$RESTORE" >/data/restored-from
fi

# Kubernetes lets the pod's group read a volume that it mounts, and the server refuses a key that others can read.
if [ -f "$MILLRACE_DATA/connector.key" ]; then
  chmod 600 "$MILLRACE_DATA/connector.key"
fi
exec millrace serve
