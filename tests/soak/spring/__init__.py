"""A Spring Boot application with Spring Cloud Consul, by docs/guides/programs.md."""
