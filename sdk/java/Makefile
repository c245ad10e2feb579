# Builds and checks the Java library. All output goes to OUT, also Maven's repository, so ~/.m2 stays untouched.
#
# Maven and javac are slow to start. So each step leaves a stamp with the checksum of its inputs, and runs again only if
# they differ. Times of files would not do, because several checkouts may share one OUT.

OUT ?= $(abspath ../../target/sdk/java)
QUORATE_BIN ?= $(abspath ../../target/debug/quorate)
export QUORATE_BIN
# These tests need members of their own.
unexport QUORATE_TEST_ENDPOINTS

# Short programs use the least CPU time with the simple compiler and collector.
QUICK = -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData
MVN = MAVEN_OPTS="$(QUICK) $$MAVEN_OPTS" mvn --batch-mode --quiet -Dmaven.repo.local=$(OUT)/repository
DEPENDENCY = org.apache.maven.plugins:maven-dependency-plugin:3.8.1
JAVAC = javac $(addprefix -J,$(QUICK)) -encoding UTF-8 -g -proc:none

# Error Prone and the formatter use the internals of javac.
INTERNALS = $(foreach name,api code comp file main model parser processing tree util, \
	--add-opens=jdk.compiler/com.sun.tools.javac.$(name)=ALL-UNNAMED)
FORMAT = java $(QUICK) $(INTERNALS) -cp $$(cat $(OUT)/tools/classpath) com.palantir.javaformat.java.Main --palantir

LIBRARY := $(sort $(shell find src/main -name '*.java'))
SOURCES := $(LIBRARY) $(sort $(shell find src/test examples -name '*.java') $(wildcard tools/*.java))
# These need other dependencies, so only test-install compiles them.
NEIGHBOURS := $(sort $(wildcard tools/neighbours/*/*.java))
DRIVER := $(sort $(wildcard bench/*.java))
PEER_POMS := bench/curator/pom.xml bench/jetcd/pom.xml
STUB_INPUTS := wire/pom.xml $(sort $(wildcard ../../proto/quorate/v1/*.proto))

stamp = $(OUT)/$(1)/stamp-$(shell sha256sum $(2) | sha256sum | cut -c1-16)
TOOLS := $(call stamp,tools,tools/pom.xml)
EXAMPLES := $(call stamp,examples,examples/pom.xml)
PEERS := $(foreach pom,$(PEER_POMS),$(call stamp,$(pom:/pom.xml=),$(pom)))
STUBS := $(call stamp,stubs,$(STUB_INPUTS))
CLASSES := $(call stamp,classes,Makefile examples/pom.xml $(STUB_INPUTS) $(SOURCES))
ARCHIVE := $(subst /classes/stamp,/archive/stamp,$(CLASSES))
VERIFIED := $(call stamp,verified,Makefile examples/pom.xml tools/pom.xml $(STUB_INPUTS) $(SOURCES) $(NEIGHBOURS) \
	$(PEER_POMS) $(DRIVER))
PACKAGED := $(call stamp,packaged,Makefile quorate.pom NOTICE ../../LICENSE $(STUB_INPUTS) $(LIBRARY))
DRIVER_CLASSES := $(call stamp,bench/classes,Makefile $(PEER_POMS) $(DRIVER) $(LIBRARY))
EMPTY = echo "java: making $(@D)" && rm -rf $(@D) && mkdir -p $(@D)

NAME := quorate-$(shell sed -n 's|^  <version>\(.*\)</version>|\1|p' quorate.pom)
DEPENDENCIES = $(OUT)/stubs/wire.jar:$(OUT)/stubs/stubs.jar:$$(cat $(OUT)/stubs/classpath)
WITH_EXAMPLES = $(DEPENDENCIES):$$(cat $(OUT)/examples/classpath)
CLASS_PATH = $(WITH_EXAMPLES):$(OUT)/classes/classes.jar
PEER_JARS = $$(cat $(OUT)/bench/curator/classpath):$$(cat $(OUT)/bench/jetcd/classpath)
# The archive has the classes that a client needs, parsed and verified. The JVM's own log must not go to stdout.
SHARED = -XX:SharedArchiveFile=$(OUT)/archive/classes.jsa -Xlog:disable -Xlog:all=warning:stderr
# The JDK's HTTP client sends the name of a service as Host only with this property.
HOST = -Djdk.httpclient.allowRestrictedHeaders=host
# A full collection otherwise leaves some garbage in place, which would count as live.
EXACT = -XX:MarkSweepDeadRatio=0

.PHONY: generate format verify test adapter package test-install test-manual bench-driver

generate: $(STUBS)

format: $(TOOLS)
	@$(FORMAT) --replace $(SOURCES) $(NEIGHBOURS) $(DRIVER)

verify: $(VERIFIED)

test: $(ARCHIVE)
	@JAVA_TOOL_OPTIONS="$(QUICK) $(SHARED)" java -cp $(CLASS_PATH) org.junit.platform.console.ConsoleLauncher execute \
		--disable-banner --disable-ansi-colors --fail-if-no-tests --select-package quorate $(JUNIT)

adapter: $(ARCHIVE)
	@printf '#!/bin/sh\nexec java %s -cp %s Adapter\n' "$(QUICK) $(SHARED) $(HOST) $(EXACT)" "$(CLASS_PATH)" > $(OUT)/adapter.new
	chmod +x $(OUT)/adapter.new && mv $(OUT)/adapter.new $(OUT)/adapter

package: $(PACKAGED)
	rm -rf $(OUT)/dist && mkdir $(OUT)/dist && cp $(OUT)/packaged/quorate-* $(OUT)/dist

test-install: package
	MAVEN_OPTS="$(QUICK) $$MAVEN_OPTS" tools/test-install $(OUT)/dist $(OUT)/repository

test-manual: $(CLASSES)
	@CLASS_PATH=$(CLASS_PATH) ../../scripts/previous-manual java

# Each client gets only its own jars, and the JVM's default settings.
bench-driver: $(DRIVER_CLASSES) $(PACKAGED)
	@mkdir -p $(OUT)/bench/quorate && echo $(OUT)/packaged/$(NAME).jar > $(OUT)/bench/quorate/classpath
	@printf '#!/bin/sh\nread -r jars < "%s/$$1/classpath"\nexec java -cp "%s/classes:$$jars" Driver "$$@"\n' \
		$(abspath $(OUT)/bench $(OUT)/bench) > $(OUT)/bench-driver.new
	chmod +x $(OUT)/bench-driver.new && mv $(OUT)/bench-driver.new $(OUT)/bench-driver

$(TOOLS) $(EXAMPLES) $(PEERS):
	@$(EMPTY)
	@$(MVN) -f $(@D:$(OUT)/%=%)/pom.xml $(DEPENDENCY):build-classpath -Dmdep.outputFile=$(@D)/classpath
	@touch $@

$(STUBS):
	@$(EMPTY)
	@$(MVN) -f wire/pom.xml -Dquorate.target=$(@D) package $(DEPENDENCY):build-classpath -Dmdep.outputFile=$(@D)/classpath
	@touch $@

$(CLASSES): | $(STUBS) $(EXAMPLES)
	@$(EMPTY)
	@$(JAVAC) --release 17 -cp $(WITH_EXAMPLES) -d $(@D)/classes $(SOURCES)
	@jar --create --no-compress --file $(@D)/classes.jar -C $(@D)/classes .
	@touch $@

$(DRIVER_CLASSES): | $(PACKAGED) $(PEERS)
	@$(EMPTY)
	@$(JAVAC) --release 17 -cp $(OUT)/packaged/$(NAME).jar:$(PEER_JARS) -d $(@D) $(DRIVER)
	@touch $@

$(ARCHIVE): | $(CLASSES)
	@$(EMPTY)
	@java $(QUICK) -XX:ArchiveClassesAtExit=$(@D)/classes.jsa -Xlog:disable -cp $(CLASS_PATH) WarmUp
	@touch $@

# doclint would also demand a tag for each parameter, so only its complaints about missing comments count.
$(VERIFIED): | $(STUBS) $(TOOLS) $(EXAMPLES) $(PEERS)
	@$(EMPTY)
	@$(FORMAT) --dry-run --set-exit-if-changed $(SOURCES) $(NEIGHBOURS) $(DRIVER) \
		|| { echo 'run "make format" for these files'; exit 1; }
	@$(JAVAC) $(addprefix -J,$(INTERNALS)) --release 17 -Xlint:all -Werror -Xdoclint:all,-missing \
		-XDcompilePolicy=simple --should-stop=ifError=FLOW -processorpath $$(cat $(OUT)/tools/classpath) \
		'-Xplugin:ErrorProne -Xep:DefaultPackage:OFF' -cp $(WITH_EXAMPLES):$(PEER_JARS) -d $(@D)/classes $(SOURCES) $(DRIVER)
	@$(JAVAC) -Xdoclint:missing/protected -Xmaxwarns 9999 -cp $(WITH_EXAMPLES) -d $(@D)/classes $(LIBRARY) 2> $(@D)/doclint
	! grep 'no comment' $(@D)/doclint
	@touch $@

$(PACKAGED): | $(STUBS) $(EXAMPLES)
	@$(EMPTY)
	@$(JAVAC) --release 17 -cp $(WITH_EXAMPLES) -d $(@D)/classes $(LIBRARY)
	@mkdir -p $(@D)/classes/META-INF/maven/quorate/quorate
	@cp quorate.pom $(@D)/classes/META-INF/maven/quorate/quorate/pom.xml
	@cp NOTICE ../../LICENSE $(@D)/classes/META-INF
	@cp quorate.pom $(@D)/$(NAME).pom
	@cp $(OUT)/stubs/wire.jar $(@D)/$(NAME).jar
	@printf 'Automatic-Module-Name: quorate\n' > $(@D)/manifest
	@jar --update --file $(@D)/$(NAME).jar --manifest $(@D)/manifest -C $(@D)/classes .
	@jar --create --file $(@D)/$(NAME)-sources.jar -C src/main/java .
	@touch $@
