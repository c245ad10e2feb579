# Builds and checks the Spring Boot starter and its examples. All output goes to OUT, also Maven's repository.
#
# As in ../java, each step leaves a stamp with the checksum of its inputs, and runs again only if they differ.

OUT ?= $(abspath ../../target/sdk/spring)
QUORATE_BIN ?= $(abspath ../../target/debug/quorate)
export QUORATE_BIN
# These tests need members of their own.
unexport QUORATE_TEST_ENDPOINTS
JAVA_OUT = $(abspath $(OUT)/../java)

# Short programs use the least CPU time with the simple compiler and collector.
QUICK = -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData
MVN = MAVEN_OPTS="$(QUICK) $$MAVEN_OPTS" mvn --batch-mode --quiet -Dmaven.repo.local=$(OUT)/repository -Dmaven.test.skip
LIST_JARS = org.apache.maven.plugins:maven-dependency-plugin:3.8.1:build-classpath -Dmdep.outputFile=$(@D)/classpath
JAVAC = javac $(addprefix -J,$(QUICK)) -encoding UTF-8 -g -proc:none -parameters --release 17

# Error Prone and the formatter use the internals of javac.
INTERNALS = $(foreach name,api code comp file main model parser processing tree util, \
	--add-opens=jdk.compiler/com.sun.tools.javac.$(name)=ALL-UNNAMED)
FORMAT = java $(QUICK) $(INTERNALS) -cp $$(cat $(OUT)/tools/classpath) com.palantir.javaformat.java.Main --palantir

files = $(sort $(shell find $(1) -type f))
LIBRARY := $(addprefix ../java/,Makefile quorate.pom wire/pom.xml src/main) ../../proto/quorate
STARTER := Makefile pom.xml src/main ../../LICENSE $(LIBRARY)
SOURCES := $(filter %.java,$(call files,src application/src orders/src))

stamp = $(OUT)/$(1)/stamp-$(shell sha256sum $(call files,$(2)) | sha256sum | cut -c1-16)
TOOLS := $(call stamp,tools,../java/tools/pom.xml)
PACKAGED := $(call stamp,packaged,$(STARTER))
JARS := $(call stamp,jars,src/test/pom.xml)
TESTS := $(call stamp,tests,$(STARTER) src/test)
VERIFIED := $(call stamp,verified,$(STARTER) $(SOURCES) src/test/pom.xml ../java/tools/pom.xml)
APPLICATION := $(call stamp,application,$(STARTER) application/pom.xml application/src)
ORDERS := $(call stamp,orders,$(STARTER) orders/pom.xml orders/src)
EMPTY = echo "spring: making $(@D)" && rm -rf $(@D) && mkdir -p $(@D)

VERSION := $(shell sed -n 's|^  <version>\(.*\)</version>|\1|p' pom.xml)
NAME = quorate-spring-boot-starter-$(VERSION)
QUORATE_JARS = $(OUT)/packaged/$(NAME).jar:$(OUT)/repository/quorate/quorate/$(VERSION)/quorate-$(VERSION).jar

# Each suite is one JVM, with two profiles of src/test/pom.xml. The tests are compiled once, like the starter.
SUITES = boot3-servlet boot3-gateway boot4-servlet boot4-gateway
jars = $$(cat $(OUT)/jars/$(1))
DEPENDENCIES = $(call jars,boot3-servlet):$(call jars,boot3-gateway):$$(cat $(OUT)/packaged/classpath)
SELECT_servlet = --select-package quorate.spring --exclude-classname '.*(Gateway|Growth)Test.*'
SELECT_gateway = --select-class quorate.spring.GatewayTest

LAUNCH = org.junit.platform.console.ConsoleLauncher execute --disable-banner --disable-ansi-colors --fail-if-no-tests
# A full collection otherwise leaves some garbage and all soft caches in place.
EXACT = -XX:MarkSweepDeadRatio=0 -XX:SoftRefLRUPolicyMSPerMB=0

.PHONY: format verify test test-growth $(SUITES:%=test-%) package application

format: $(TOOLS)
	@$(FORMAT) --replace $(SOURCES)

verify: $(VERIFIED)

test: $(SUITES:%=test-%)

$(SUITES:%=test-%): test-%: $(PACKAGED) $(JARS) $(TESTS)
	@echo "spring: testing $*"
	@java $(QUICK) -Dspring.backgroundpreinitializer.ignore=true -cp $(OUT)/tests:$(QUORATE_JARS):$(call jars,$*) \
		$(LAUNCH) $(SELECT_$(lastword $(subst -, ,$*))) $(JUNIT)

# This test measures the whole JVM, so it gets its own. It is slow, so `test` leaves it out.
test-growth: $(PACKAGED) $(JARS) $(TESTS)
	@echo "spring: testing growth"
	@java $(QUICK) $(EXACT) -Dspring.backgroundpreinitializer.ignore=true \
		-cp $(OUT)/tests:$(QUORATE_JARS):$(call jars,boot4-servlet) $(LAUNCH) --select-class quorate.spring.GrowthTest

package: $(PACKAGED)
	rm -rf $(OUT)/dist && mkdir $(OUT)/dist && cp $(OUT)/packaged/*.jar $(OUT)/dist

application: $(APPLICATION) $(ORDERS)

$(TOOLS):
	@$(EMPTY)
	@$(MVN) -f ../java/tools/pom.xml $(LIST_JARS)
	@touch $@

$(JARS):
	@$(EMPTY)
	@for suite in $(SUITES); do \
		$(MVN) -f src/test/pom.xml -P $$(echo $$suite | tr - ,) $(LIST_JARS) && mv $(@D)/classpath $(@D)/$$suite || exit; done
	@touch $@

# Both jars go to Maven's repository, where the examples find them.
$(PACKAGED):
	@$(EMPTY)
	$(MAKE) -C ../java package OUT=$(JAVA_OUT)
	@rm -rf $(OUT)/repository/quorate
	@$(MVN) install:install-file -Dfile=$(JAVA_OUT)/dist/quorate-$(VERSION).jar -Dquorate.target=$(@D) install $(LIST_JARS)
	@jar --create --file $(@D)/$(NAME)-sources.jar -C src/main/java .
	@touch $@

$(TESTS): | $(PACKAGED) $(JARS)
	@$(EMPTY)
	@$(JAVAC) -cp $(QUORATE_JARS):$(DEPENDENCIES) -d $(@D) $(filter src/test/%,$(SOURCES))
	@touch $@

# Spring's classes name annotations that are not on the class path, which the lint "classfile" would report.
$(VERIFIED): | $(PACKAGED) $(JARS) $(TOOLS)
	@$(EMPTY)
	@$(FORMAT) --dry-run --set-exit-if-changed $(SOURCES) || { echo 'run "make format" for these files'; exit 1; }
	@$(JAVAC) $(addprefix -J,$(INTERNALS)) -Xlint:all,-classfile -Werror -Xdoclint:all,-missing \
		-XDcompilePolicy=simple --should-stop=ifError=FLOW -processorpath $$(cat $(OUT)/tools/classpath) \
		-Xplugin:ErrorProne -cp $(DEPENDENCIES) -d $(@D)/classes $(SOURCES)
	@touch $@

# The JVM starts faster from extracted jars than from nested ones.
$(APPLICATION): JAR = greeter-1.jar
$(ORDERS): JAR = orders-1.jar
$(APPLICATION) $(ORDERS): | $(PACKAGED)
	@$(EMPTY)
	@cp -R $(addprefix $(notdir $(@D))/,pom.xml src) $(@D)
	@$(MVN) -f $(@D)/pom.xml package
	@java $(QUICK) -Djarmode=tools -jar $(@D)/target/$(JAR) extract --destination $(@D)/extracted
	@printf '#!/bin/sh\nexec java %s -jar %s "$$@"\n' \
		"$(QUICK) -Dspring.backgroundpreinitializer.ignore=true" $(@D)/extracted/$(JAR) > $(@D)/run
	@chmod +x $(@D)/run
	@touch $@
