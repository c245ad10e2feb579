<?xml version="1.0" encoding="UTF-8"?>
<!-- The jars of Dubbo, and of its registry for ZooKeeper. Nothing is built. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>quorate</groupId>
  <artifactId>dubbo-conformance</artifactId>
  <version>0</version>
  <packaging>pom</packaging>

  <dependencies>
    <dependency>
      <groupId>org.apache.dubbo</groupId>
      <artifactId>dubbo</artifactId>
      <version>3.3.6</version>
    </dependency>
    <!-- Despite its name, this starter has only Curator and ZooKeeper's client, in the versions that Dubbo chooses. -->
    <dependency>
      <groupId>org.apache.dubbo</groupId>
      <artifactId>dubbo-zookeeper-curator5-spring-boot-starter</artifactId>
      <version>3.3.6</version>
    </dependency>
  </dependencies>
</project>
