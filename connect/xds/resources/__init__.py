"""Pure builders of Envoy resources, in protobuf's JSON form. They import no protobuf."""
