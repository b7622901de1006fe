# Backs up the running server or cluster. A scheduled run also deletes the oldest backups.
umask 077
: >/run/millrace/authorization
[ ! -f /etc/millrace/keys/admin-token ] ||
  printf 'Authorization: Bearer %s' "$(head -n 1 /etc/millrace/keys/admin-token)" >/run/millrace/authorization
cd /backups
# A manual run can overlap a scheduled one, so each has its own file. A file that no longer grows is from a killed pod.
find . -maxdepth 1 -name 'unfinished*' -mmin +10 -delete
unfinished="unfinished-$POD"
# What is cut off is none; another one under way is waited for.
curl -sSfk --connect-timeout 10 --speed-limit 1 --speed-time 300 --retry 5 --retry-delay 10 --retry-all-errors \
  -H @/run/millrace/authorization -o "$unfinished" "$SERVER/v1/backup" || { rm -f "$unfinished"; exit 1; }
sync "$unfinished"
name="millrace-$(date -u +%Y%m%dT%H%M%SZ).tar"
mv "$unfinished" "$name"
sync .
# A manual run deletes nothing, because the user may be about to restore the oldest backup. Kubernetes names a scheduled
# pod CRONJOB-MINUTES-SUFFIX, with the minutes since 1970.
if echo "$POD" | grep -qxE "$CRONJOB-[0-9]{8}-[a-z0-9]{5}"; then
  # Names sort as their times do.
  ls -r millrace-*.tar | tail -n "+$((KEEP + 1))" | xargs -r rm
fi
ls -l
