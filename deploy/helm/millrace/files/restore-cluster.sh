# shellcheck shell=sh
# Restores the archive RESTORE into the empty cluster that MILLRACE_STORE names. Requires await-nats.sh.
umask 077
trap 'exit 143' TERM
trap 'rm -rf /backups/restore.scratch' EXIT
await_nats
rm -rf /backups/restore.scratch
mkdir /backups/restore.scratch
key=/run/millrace/connector.key
# The URL contains a password, so it is not passed as --to.
millrace restore "/backups/$RESTORE" --scratch /backups/restore.scratch --connector-key $key
if [ -s $key ] && ! grep -qxFf /etc/millrace/keys/connector.key $key; then
  echo "WARNING: The archive has a different connector key. If it contains connectors, replace connector.key in the" \
    "release's Secret with the output of: tar -xOf $RESTORE connector.key" >&2
fi
