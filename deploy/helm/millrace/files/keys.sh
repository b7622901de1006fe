# Makes the secret with the keys, unless there is one. Runs before each install and upgrade.
umask 077
cd /run/millrace
account=/var/run/secrets/kubernetes.io/serviceaccount
case $KUBERNETES_SERVICE_HOST in
  *:*) host="[$KUBERNETES_SERVICE_HOST]" ;;
  *) host=$KUBERNETES_SERVICE_HOST ;;
esac
random() { od -An -v -N32 -tx1 /dev/urandom | tr -d ' \n' | base64 -w0; }

rm -f cluster.key
millrace member keys generate --key-file cluster.key >/dev/null
cat >secret.json <<END
{"apiVersion": "v1", "kind": "Secret", "type": "Opaque",
 "metadata": {"name": "$SECRET", "labels": $LABELS, "annotations": $ANNOTATIONS},
 "data": {
  "admin-token": "$(random)",
  "cluster.key": "$(base64 -w0 cluster.key)",
  "connector.key": "$(head -c 32 /dev/urandom | base64 -w0 | base64 -w0)",
  "nats-password": "$(random)", "nats-cluster-password": "$(random)", "nats-system-password": "$(random)"}}
END
printf 'Authorization: Bearer %s' "$(cat $account/token)" >authorization
status=$(curl -sS --retry 5 --retry-connrefused --max-time 30 -o answer -w '%{http_code}' --cacert $account/ca.crt \
  -H @authorization -H 'Content-Type: application/json' --data-binary @secret.json \
  "https://$host:$KUBERNETES_SERVICE_PORT/api/v1/namespaces/$NAMESPACE/secrets")
rm -f secret.json cluster.key authorization
case $status in
  201) echo "Created the Secret $SECRET" ;;
  409) echo "The Secret $SECRET already exists and was not changed" ;;
  *) echo "Cannot create the Secret $SECRET. Kubernetes responded with $status: $(cat answer)" >&2; exit 1 ;;
esac
