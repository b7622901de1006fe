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
  await_nats
  exec millrace serve
fi

restore_if_requested

# Kubernetes lets the pod's group read a volume that it mounts, and the server refuses a key that others can read.
if [ -f "$MILLRACE_DATA/connector.key" ]; then
  chmod 600 "$MILLRACE_DATA/connector.key"
fi
exec millrace serve
