# The arguments that deploy/terraform uses of the Alibaba and Huawei providers, for terraform_providers.py.
# `name!` is required, `name=` is computed, and `name^` forces a replacement. Braces are blocks. Every type has an `id`.
# `^` is recorded for disks, machines, attachments and the resources that they depend on. It comes from `ForceNew` in
# the source of alicloud 1.289 and of huaweicloud 1.73 and 1.97. Check the provider's source before you add an argument.
registry.terraform.io/aliyun/alicloud:
  alicloud_vpc: {vpc_name: string, cidr_block: string}
  alicloud_vswitch: {vswitch_name: string, vpc_id^: string, zone_id^: string, cidr_block^: string}
  alicloud_security_group: {security_group_name: string, description: string, vpc_id: string,
    inner_access_policy: string}
  alicloud_security_group_rule: {security_group_id!: string, type!: string, ip_protocol!: string, port_range: string,
    nic_type: string, cidr_ip: string, priority: number, policy: string}
  alicloud_oss_bucket: {acl: string, bucket^: string, force_destroy: bool,
    server_side_encryption_rule: {sse_algorithm!: string}}
  alicloud_oss_bucket_acl: {bucket!: string, acl!: string}
  alicloud_ram_role: {role_name^: string, assume_role_policy_document: string}
  alicloud_ram_policy: {policy_name: string, policy_document: string}
  alicloud_ram_role_policy_attachment: {role_name!: string, policy_name!: string, policy_type!: string}
  alicloud_ecs_disk: {disk_name: string, zone_id^: string, category: string, performance_level: string, size: number,
    type: string, encrypted^: bool, delete_with_instance: bool}
  alicloud_instance: {instance_name: string, host_name: string, image_id: string, instance_type: string,
    vswitch_id: string, private_ip: string, internet_charge_type: string, internet_max_bandwidth_out: number,
    security_groups: list, user_data: string, system_disk_category^: string, system_disk_encrypted^: bool,
    http_tokens: string, description: string}
  alicloud_ecs_ram_role_attachment: {instance_id!^: string, ram_role_name!^: string}
  alicloud_ecs_disk_attachment: {instance_id!^: string, disk_id!^: string}
  alicloud_ecs_auto_snapshot_policy: {auto_snapshot_policy_name: string, repeat_weekdays!: list, time_points!: list,
    retention_days!: number}
  alicloud_ecs_auto_snapshot_policy_attachment: {auto_snapshot_policy_id!^: string, disk_id!^: string}
  alicloud_nlb_load_balancer: {load_balancer_name: string, load_balancer_type: string, address_type!: string,
    vpc_id!: string, cross_zone_enabled: bool, security_group_ids: list, zone_mappings!: {zone_id!: string,
    vswitch_id!: string}, dns_name=: string}
  alicloud_nlb_server_group: {server_group_name!: string, server_group_type: string, vpc_id!: string,
    protocol: string, preserve_client_ip_enabled: bool, connection_drain_enabled: bool,
    connection_drain_timeout: number,
    health_check: {health_check_enabled: bool, health_check_type: string, http_check_method: string,
    health_check_url: string, health_check_http_code: list, health_check_interval: number,
    health_check_connect_timeout: number, healthy_threshold: number, unhealthy_threshold: number}}
  alicloud_nlb_server_group_server_attachment: {server_group_id!: string, server_type!: string, server_id!: string,
    port: number}
  alicloud_nlb_listener: {load_balancer_id!: string, server_group_id!: string, listener_protocol!: string,
    listener_port!: number, certificate_ids: list, security_policy_id: string}
  data.alicloud_images: {owners: string, name_regex: string, most_recent: bool, images=: [{id: string}]}
  data.alicloud_instances: {name_regex: string, enable_details: bool,
    instances=: [{name: string, private_ip: string, status: string}]}
registry.terraform.io/huaweicloud/huaweicloud:
  huaweicloud_vpc: {name: string, cidr!: string}
  huaweicloud_vpc_subnet: {name: string, vpc_id!^: string, cidr!^: string, gateway_ip!^: string, dns_list: list,
    ipv4_subnet_id=: string}
  huaweicloud_networking_secgroup: {name: string, description: string, delete_default_rules: bool}
  huaweicloud_networking_secgroup_rule: {security_group_id!: string, description: string, direction!: string,
    ethertype!: string, protocol: string, ports: string, remote_ip_prefix: string, remote_group_id: string}
  huaweicloud_identity_role: {name: string, description!: string, type!: string, policy!: string}
  huaweicloud_identity_agency: {name^: string, description: string, delegated_service_name: string,
    all_resources_roles: list, project_role: {project!: string, roles!: list}}
  huaweicloud_evs_volume: {name: string, availability_zone!^: string, volume_type!: string, size: number,
    kms_id^: string}
  huaweicloud_compute_instance: {name: string, availability_zone^: string, image_id^: string, flavor_id: string,
    security_group_ids: list, agency_name: string, user_data: string, system_disk_type^: string,
    system_disk_kms_key_id^: string, stop_before_destroy: bool, network!: {uuid: string, fixed_ip_v4: string},
    eip_type^: string, bandwidth: {share_type!: string, charge_mode: string, size: number}, description: string}
  huaweicloud_compute_volume_attach: {instance_id!^: string, volume_id!^: string}
  huaweicloud_cbr_policy: {name: string, type!: string, time_period: number, backup_cycle!: {interval: number,
    execution_times!: list}}
  huaweicloud_cbr_vault: {name: string, type!: string, protection_type!: string, consistent_level: string,
    size!: number, auto_expand: bool, policy: {id!: string}, resources: {includes: list}}
  huaweicloud_elb_loadbalancer: {name: string, availability_zone!: list, vpc_id: string, ipv4_subnet_id: string,
    iptype: string, sharetype: string, bandwidth_charge_mode: string, bandwidth_size: number, ipv4_eip=: string}
  huaweicloud_elb_ipgroup: {name: string, ip_list!: {ip!: string}}
  huaweicloud_elb_listener: {name: string, loadbalancer_id!: string, protocol!: string, protocol_port: number,
    server_certificate: string, tls_ciphers_policy: string, http2_enable: bool, access_policy: string,
    ip_group: string, idle_timeout: number, request_timeout: number, response_timeout: number,
    enable_member_retry: bool}
  huaweicloud_elb_pool: {name: string, listener_id: string, protocol!: string, lb_method!: string}
  huaweicloud_elb_monitor: {pool_id!: string, protocol!: string, url_path: string, status_code: string,
    interval!: number, timeout!: number, max_retries!: number, max_retries_down: number}
  huaweicloud_elb_member: {pool_id!: string, subnet_id: string, address!: string, protocol_port: number}
  data.huaweicloud_images_image: {name_regex: string, visibility: string, most_recent: bool}
  data.huaweicloud_kms_keys: {keys=: [{id: string, key_alias: string}]}
  data.huaweicloud_dns_nameservers: {type: string, server_region: string,
    nameservers=: [{ns_records: [{address: string}]}]}
  data.huaweicloud_compute_instances: {name: string, fixed_ip_v4: string, instances=: [{name: string, status: string}]}
