package main

import (
	"time"

	"github.com/hashicorp/consul/api"
)

func checkACLs(acl *api.ACL, keys pemKeys) {
	datacenters := []string{"dc2", "dc1"}
	policy := &api.ACLPolicy{Name: "Team/web", Rules: " operator=\"read\" # why\n", Datacenters: datacenters}
	policy.ID = result(acl.PolicyCreate(policy, nil)).ID
	compare("policy", policy, result(acl.PolicyReadByName(policy.Name, nil)))

	builtin := result(acl.PolicyReadByName("builtin/global-read-only", nil))
	role := &api.ACLRole{
		Name:              "Web",
		Policies:          []*api.ACLLink{{ID: policy.ID, Name: policy.Name}, {ID: builtin.ID, Name: builtin.Name}},
		ServiceIdentities: []*api.ACLServiceIdentity{{ServiceName: "web", Datacenters: datacenters}, {ServiceName: "api"}},
		NodeIdentities:    []*api.ACLNodeIdentity{{NodeName: "z", Datacenter: "dc1"}, {NodeName: "a", Datacenter: "dc1"}},
		TemplatedPolicies: []*api.ACLTemplatedPolicy{
			{TemplateName: "builtin/nomad-server", Datacenters: datacenters},
			{TemplateName: "builtin/dns", TemplateVariables: &api.ACLTemplatedPolicyVariables{}},
		},
	}
	role.ID = result(acl.RoleCreate(role, nil)).ID
	compare("role", role, result(acl.RoleReadByName(role.Name, nil)))

	token := &api.ACLToken{
		Roles: []*api.ACLLink{{ID: role.ID, Name: role.Name}}, Policies: role.Policies, TemplatedPolicies: role.TemplatedPolicies,
		ServiceIdentities: role.ServiceIdentities, NodeIdentities: role.NodeIdentities,
	}
	token.AccessorID = result(acl.TokenCreate(token, nil)).AccessorID
	compare("token", token, result(acl.TokenRead(token.AccessorID, nil)), "SecretID", "CreateTime")

	method := &api.ACLAuthMethod{Name: "Jobs", Type: "jwt", MaxTokenTTL: time.Hour, Config: map[string]any{
		"JWTValidationPubKeys": []any{keys.public}, "BoundAudiences": []any{"z", "a"}, "ClaimMappings": map[string]any{},
	}}
	result(acl.AuthMethodCreate(method, nil))
	compare("auth method", method, result(acl.AuthMethodRead(method.Name, nil)))

	rule := &api.ACLBindingRule{AuthMethod: method.Name, BindType: api.BindingRuleBindTypeRole, BindName: role.Name}
	rule.ID = result(acl.BindingRuleCreate(rule, nil)).ID
	compare("binding rule", rule, result(acl.BindingRuleRead(rule.ID, nil)))
}

func checkOthers(client *api.Client) {
	pair := &api.KVPair{Key: "A/b c", Flags: 1 << 63, Value: []byte{0, 255}}
	must(client.KV().Put(pair, nil))
	compare("key", pair, result(client.KV().Get(pair.Key, nil)))

	node := &api.Node{Node: "Outside", Address: "127.0.0.2", Datacenter: "dc1", Meta: map[string]string{"Rack": ""}}
	service := &api.AgentService{
		ID: "db-1", Service: "db", Port: 5432, Tags: []string{"z", "A"}, Meta: node.Meta, Weights: api.AgentWeights{Passing: 2},
		Proxy: &api.AgentServiceConnectProxyConfig{}, Connect: &api.AgentServiceConnect{},
	}
	must(client.Catalog().Register(&api.CatalogRegistration{
		Node: node.Node, Address: node.Address, Datacenter: node.Datacenter, NodeMeta: node.Meta, Service: service,
	}, nil))
	found := result(client.Catalog().Node(node.Node, nil))
	compare("node", node, found.Node)
	compare("service", service, found.Services[service.ID])

	query := &api.PreparedQueryDefinition{Name: "Db", DNS: api.QueryDNSOptions{TTL: "90s"}, Service: api.ServiceQuery{
		Service: "db", Tags: service.Tags, Failover: api.QueryFailoverOptions{Datacenters: []string{"dc3", "dc2"}},
	}}
	query.ID = result(client.PreparedQuery().Create(query, nil))
	compare("prepared query", query, result(client.PreparedQuery().Get(query.ID, nil))[0])

	intention := &api.Intention{
		SourceNS: "default", SourceName: "web", DestinationNS: "default", DestinationName: "db",
		SourceType: api.IntentionSourceConsul, Action: api.IntentionActionAllow, Meta: node.Meta,
	}
	intention.ID = result(client.Connect().IntentionCreate(intention, nil))
	compare("intention", intention, result(client.Connect().IntentionGet(intention.ID, nil)), "Precedence", "CreatedAt", "UpdatedAt")

	session := &api.SessionEntry{Name: "Job", Node: node.Node, Behavior: "delete", TTL: "90s", LockDelay: time.Second, NodeChecks: []string{}}
	session.ID = result(client.Session().CreateNoChecks(session, nil))
	compare("session", session, result(client.Session().Info(session.ID, nil)))
}
