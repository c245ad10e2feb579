<?xml version="1.0" encoding="UTF-8"?>
<!-- The jars of Eureka's server, and of Spring's clients for Eureka and Consul. Nothing is built. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>org.springframework.boot</groupId>
    <artifactId>spring-boot-dependencies</artifactId>
    <version>3.5.0</version>
    <relativePath/>
  </parent>
  <groupId>quorate</groupId>
  <artifactId>eureka-conformance</artifactId>
  <version>0</version>
  <packaging>pom</packaging>

  <!-- With the server's jars on its class path, the client would use Jersey, which ordinary applications lack. -->
  <profiles>
    <profile>
      <id>server</id>
      <activation>
        <property>
          <name>jars.server</name>
        </property>
      </activation>
      <dependencies>
        <dependency>
          <groupId>org.springframework.cloud</groupId>
          <artifactId>spring-cloud-starter-netflix-eureka-server</artifactId>
          <version>4.3.0</version>
        </dependency>
      </dependencies>
    </profile>
    <profile>
      <id>clients</id>
      <activation>
        <property>
          <name>jars.clients</name>
        </property>
      </activation>
      <dependencies>
        <dependency>
          <groupId>org.springframework.boot</groupId>
          <artifactId>spring-boot-starter-web</artifactId>
        </dependency>
        <dependency>
          <groupId>org.springframework.cloud</groupId>
          <artifactId>spring-cloud-starter-netflix-eureka-client</artifactId>
          <version>4.3.0</version>
        </dependency>
        <dependency>
          <groupId>org.springframework.cloud</groupId>
          <artifactId>spring-cloud-starter-consul-discovery</artifactId>
          <version>4.3.0</version>
        </dependency>
      </dependencies>
    </profile>
  </profiles>
</project>
