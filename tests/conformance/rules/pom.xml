<?xml version="1.0" encoding="UTF-8"?>
<!-- The jars of Holders.java. Each profile has another version of ZooKeeper's client. Nothing is built. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>quorate</groupId>
  <artifactId>rules-conformance</artifactId>
  <version>0</version>
  <packaging>pom</packaging>

  <properties>
    <zookeeper.version>3.9.5</zookeeper.version>
  </properties>

  <profiles>
    <!-- This client knows no error code of quotas. -->
    <profile>
      <id>old</id>
      <activation>
        <property>
          <name>jars.old</name>
        </property>
      </activation>
      <properties>
        <zookeeper.version>3.6.3</zookeeper.version>
      </properties>
    </profile>
  </profiles>

  <dependencies>
    <dependency>
      <groupId>org.apache.zookeeper</groupId>
      <artifactId>zookeeper</artifactId>
      <version>${zookeeper.version}</version>
      <exclusions>
        <exclusion>
          <groupId>ch.qos.logback</groupId>
          <artifactId>*</artifactId>
        </exclusion>
        <exclusion>
          <groupId>org.slf4j</groupId>
          <artifactId>*</artifactId>
        </exclusion>
        <exclusion>
          <groupId>io.netty</groupId>
          <artifactId>netty-tcnative-boringssl-static</artifactId>
        </exclusion>
      </exclusions>
    </dependency>
    <!-- LeaderLatch reports a refusal only in its log. -->
    <dependency>
      <groupId>org.slf4j</groupId>
      <artifactId>slf4j-jdk14</artifactId>
      <version>2.0.17</version>
    </dependency>
    <dependency>
      <groupId>org.apache.curator</groupId>
      <artifactId>curator-recipes</artifactId>
      <version>5.9.0</version>
    </dependency>
    <dependency>
      <groupId>org.apache.curator</groupId>
      <artifactId>curator-x-discovery</artifactId>
      <version>5.9.0</version>
    </dependency>
    <dependency>
      <groupId>net.javacrumbs.shedlock</groupId>
      <artifactId>shedlock-provider-zookeeper-curator</artifactId>
      <version>4.42.0</version>
    </dependency>
  </dependencies>
</project>
