# `helm test`: what is acknowledged is there after the server's pod was killed.
umask 077
cd /run/millrace
: >authorization
[ ! -f /etc/millrace/keys/admin-token ] ||
  printf 'Authorization: Bearer %s' "$(head -n 1 /etc/millrace/keys/admin-token)" >authorization
ask() { curl -fsSk --max-time 30 --retry 60 --retry-delay 2 --retry-all-errors -H @authorization "$@"; }
stream="$SERVER/v1/streams/helm-test-$(od -An -N6 -tx1 /dev/urandom | tr -d ' \n')"
ask -X PUT "$stream" -H 'Content-Type: application/json' -d '{"retention":{"age":"1h"}}'
ask "$stream/records" -H 'Content-Type: application/json' -H 'Idempotency-Key: "helm-test"' -d '{"kept":true}'

if [ -n "$POD" ]; then
  account=/var/run/secrets/kubernetes.io/serviceaccount
  case $KUBERNETES_SERVICE_HOST in
    *:*) host="[$KUBERNETES_SERVICE_HOST]" ;;
    *) host=$KUBERNETES_SERVICE_HOST ;;
  esac
  printf 'Authorization: Bearer %s' "$(cat $account/token)" >account
  pod="https://$host:$KUBERNETES_SERVICE_PORT/api/v1/namespaces/$NAMESPACE/pods/$POD"
  kubernetes() { curl -fsS --max-time 30 --cacert $account/ca.crt -H @account "$@"; }
  uid() { kubernetes "$pod" | tr -d ' \n' | sed -n 's/.*"uid":"\([^"]*\)","resourceVersion".*/\1/p'; }
  before=$(uid)
  kubernetes -X DELETE "$pod?gracePeriodSeconds=1" >/dev/null
  tries=0
  until now=$(uid 2>/dev/null) && [ -n "$now" ] && [ "$now" != "$before" ]; do
    tries=$((tries + 1))
    [ $tries -lt 300 ] || { echo "The pod $POD was not recreated in time" >&2; exit 1; }
    sleep 1
  done
fi
ask "$stream/records" | tee read
grep -q '"value":{"kept":true}' read
ask -X DELETE "$stream"
echo 'Test passed: the acknowledged record was read back.'
