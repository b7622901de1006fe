# shellcheck shell=sh
# Restores the archive RESTORE into the empty cluster that MILLRACE_STORE names. Requires await-nats.sh.
umask 077
trap 'exit 143' TERM
trap 'rm -rf /backups/restore.scratch' EXIT
await_nats
# The URL contains a password, so it is not passed as --to. The command fails if the archive has connectors and a key
# that differs from the release's key.
millrace restore "/backups/$RESTORE" --scratch /backups/restore.scratch --connector-key /etc/millrace/keys/connector.key
