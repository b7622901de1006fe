"""Serves moto's AWS on a free loopback port, and corrects it where the AWS module depends on EC2's real behaviour.

Runs in the virtual environment that terraform_moto.py creates. Prints one line of JSON with the port and the IDs of
the resources that a user would already have.
"""

import json
import sys
import uuid

from moto.acm.models import acm_backends
from moto.core import DEFAULT_ACCOUNT_ID
from moto.ec2.models.elastic_network_interfaces import NetworkInterface
from moto.ec2.models.instances import Instance
from moto.ec2.models.security_groups import SecurityGroupRule
from moto.ec2.responses.instances import InstanceResponse
from moto.ec2.responses.security_groups import SecurityGroups
from moto.moto_server.werkzeug_app import DomainDispatcherApplication, create_backend_app
from moto.route53.models import route53_backends
from werkzeug import Request, Response
from werkzeug.serving import make_server

ROOT_DISK_GIB = 8
moto = DomainDispatcherApplication(create_backend_app)
lifecycle_policies = {}
rule_descriptions = {}


def after(cls, method):
    """Calls the decorated function with the object and the result after each call of a method."""
    def install(correction):
        original = getattr(cls, method)

        def corrected(self, *arguments, **keywords):
            result = original(self, *arguments, **keywords)
            correction(self, result)
            return result

        setattr(cls, method, corrected)
        return correction
    return install


@after(Instance, "prep_nics")
def report_security_groups_of_the_interface(instance, _):
    instance.security_groups = list(instance.nics[0].group_set)


@after(Instance, "terminate")
def release_private_address(instance, _):
    instance.nics[0].subnet.del_subnet_ip(instance.private_ip)


@after(SecurityGroups, "authorize_security_group_ingress")
@after(SecurityGroups, "authorize_security_group_egress")
def keep_rule_description(handler, response):
    [permission] = handler._get_param("IpPermissions")
    [peer] = permission.get("UserIdGroupPairs") or permission["IpRanges"]
    rule_descriptions.update({rule.id: peer.get("Description") for rule in response.result["SecurityGroupRules"]})


def default_to_size_of_image(mapping):
    mapping["Ebs"].setdefault("VolumeSize", ROOT_DISK_GIB)


def omit_when_empty(original):
    return property(lambda self: original.fget(self) or None)


SecurityGroupRule.description = property(lambda rule: rule_descriptions.get(rule.id))
# The provider does not look up its own account, so it would take any account ID here for that of another account.
SecurityGroupRule.referenced_group_info = property(
    lambda rule: {"GroupId": rule.source_group["GroupId"]} if rule.source_group else None)
InstanceResponse._validate_block_device_mapping = staticmethod(default_to_size_of_image)
NetworkInterface.association = omit_when_empty(NetworkInterface.association)


@Request.application
def data_lifecycle_manager(request):
    """Stores snapshot policies, because moto does not implement this service."""
    policy_id = request.path.removeprefix("/policies").strip("/")
    if request.method == "POST":
        policy_id = f"policy-{uuid.uuid4().hex[:17]}"
        lifecycle_policies[policy_id] = {"PolicyId": policy_id}
    if policy_id not in lifecycle_policies:
        return Response("{}", 404, {"X-Amzn-ErrorType": "ResourceNotFoundException"})
    policy = lifecycle_policies.pop(policy_id) if request.method == "DELETE" else lifecycle_policies[policy_id]
    policy.update(json.loads(request.data or "{}"))
    return Response(json.dumps({"PolicyId": policy_id, "Policy": policy}))


def application(environ, start_response):
    service = data_lifecycle_manager if environ["PATH_INFO"].startswith("/policies") else moto
    return service(environ, start_response)


def main(region, domain):
    certificates = acm_backends[DEFAULT_ACCOUNT_ID][region]
    certificate_arn = certificates.request_certificate(
        domain_name=domain, idempotency_token=None, subject_alt_names=[], tags=[])
    zone = route53_backends[DEFAULT_ACCOUNT_ID]["aws"].create_hosted_zone(f"{domain}.", private_zone=False)
    server = make_server("127.0.0.1", 0, application, threaded=True)
    print(json.dumps({"port": server.port, "certificate_arn": certificate_arn, "zone_id": zone.id}), flush=True)
    server.serve_forever()


if __name__ == "__main__":
    main(*sys.argv[1:])
