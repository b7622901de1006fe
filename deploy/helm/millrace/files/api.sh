# shellcheck shell=sh
# Functions for the Jobs that call the Kubernetes API. The image has no JSON parser, so they match compact JSON as text.
umask 077
trap 'exit 143' TERM
cd /run/millrace || exit

# request METHOD PATH [CURL_ARGUMENT…] sets $status and writes the response to the file `response`.
request() {
  account=/var/run/secrets/kubernetes.io/serviceaccount
  case $KUBERNETES_SERVICE_HOST in
    *:*) url="https://[$KUBERNETES_SERVICE_HOST]:$KUBERNETES_SERVICE_PORT" ;;
    *) url="https://$KUBERNETES_SERVICE_HOST:$KUBERNETES_SERVICE_PORT" ;;
  esac
  case $2 in
    statefulsets/*) url="$url/apis/apps/v1/namespaces/$NAMESPACE/$2" ;;
    *) url="$url/api/v1/namespaces/$NAMESPACE/$2" ;;
  esac
  method=$1
  shift 2
  printf 'Authorization: Bearer %s' "$(cat $account/token)" >authorization
  # The API server indents its responses if the user agent is curl.
  status=$(curl -sS --retry 5 --retry-connrefused --max-time 30 --cacert $account/ca.crt -A millrace-chart \
    -H @authorization -o response -w '%{http_code}' -X "$method" "$@" "$url") || exit 1
}

# expect ACTION STATUS… exits with the API server's message unless the last response had one of the statuses.
expect() {
  description=$1
  shift
  case " $* " in *" $status "*) return ;; esac
  echo "Cannot $description. Kubernetes responded with $status: $(string message)" >&2
  exit 1
}

# get PATH reads an object, and returns 1 if the object does not exist.
get() {
  request GET "$1"
  expect "read $1" 200 404
  [ "$status" = 200 ]
}

has() { grep -qE "$1" response; }
string() { grep -oE "\"$1\":\"([^\"\\\\]|\\\\.)*\"" response | head -n 1 | sed 's/^"[^"]*":"//; s/"$//; s/\\"/"/g'; }
number() { grep -oE "\"$1\":[0-9]+" response | head -n 1 | cut -d : -f 2; }

# Prints the revision that the StatefulSet in `response` rolls out, once the controller has seen its latest spec.
update_revision() { [ "$(number generation)" != "$(number observedGeneration)" ] || string updateRevision; }
pod_is_ready() { has '"type":"Ready",[^}]*"status":"True"'; }
pod_is_terminating() { has '"deletionTimestamp":"'; }
# Matches a pattern against the status of the pod's main container, ignoring sidecars.
container_has() { sed 's/{"name":"/\n&/g' response | grep -E '^\{"name":"(millrace|nats)","state"' | grep -qE "$1"; }

# delete_pod NAME deletes the pod in `response`, unless that pod has been replaced in the meantime.
delete_pod() {
  request DELETE "pods/$1" -H 'Content-Type: application/json' -d "{\"preconditions\":{\"uid\":\"$(string uid)\"}}"
  expect "delete the pod $1" 200 202 404 409
}
