package shop;

import java.util.List;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cloud.client.ServiceInstance;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.core.env.Environment;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

/** Serves one of its settings, and the ports of the instances that it discovers. */
@SpringBootApplication
@RestController
public class Shop {
    private final Environment settings;
    private final DiscoveryClient discovery;

    Shop(Environment settings, DiscoveryClient discovery) {
        this.settings = settings;
        this.discovery = discovery;
    }

    @GetMapping("/price")
    Integer price() {
        return settings.getProperty("price", Integer.class);
    }

    @GetMapping("/instances")
    List<Integer> instances() {
        return discovery.getInstances("shop").stream().map(ServiceInstance::getPort).sorted().toList();
    }

    public static void main(String[] arguments) {
        SpringApplication.run(Shop.class, arguments);
    }
}
