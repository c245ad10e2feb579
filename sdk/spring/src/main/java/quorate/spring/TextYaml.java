package quorate.spring;

import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.regex.Pattern;
import org.springframework.beans.factory.config.YamlProcessor;
import org.springframework.core.io.ByteArrayResource;
import org.yaml.snakeyaml.DumperOptions;
import org.yaml.snakeyaml.LoaderOptions;
import org.yaml.snakeyaml.Yaml;
import org.yaml.snakeyaml.constructor.SafeConstructor;
import org.yaml.snakeyaml.error.YAMLException;
import org.yaml.snakeyaml.nodes.NodeId;
import org.yaml.snakeyaml.nodes.Tag;
import org.yaml.snakeyaml.representer.Representer;
import org.yaml.snakeyaml.resolver.Resolver;

/** Reads YAML or JSON, and leaves each scalar as text. So 1.10 keeps its spelling, and 2.7 is no integer. */
final class TextYaml extends YamlProcessor {
    /** The start of a JSON array. YAML alone would also take {@code [::1]} and {@code [0-9]} for lists. */
    private static final Pattern ARRAY =
            Pattern.compile("[\\[\\s]*\\[\\s*(?:[\\]\"{]|(?:-?[\\d.]+|true|false|null)\\s*[,\\]])");

    /** The items of a JSON array under names such as {@code [0].host}. Other text has the empty name. */
    static Map<String, Object> items(String text) {
        try {
            return ARRAY.matcher(text).lookingAt()
                    ? parse("{\"\": " + text + "}").get(0)
                    : Map.of("", text);
        } catch (YAMLException notAnArray) {
            return Map.of("", text);
        }
    }

    /** The properties of each document. */
    static List<Map<String, Object>> parse(String text) {
        try {
            return load(text);
        } catch (YAMLException error) {
            if (!text.stripLeading().startsWith("{")) {
                throw error;
            }
            // JSON allows tabs between tokens and an escaped slash, but YAML 1.1 does not.
            return load(text.replace('\t', ' ').replaceAll("(\\\\\\\\)|\\\\(/)", "$1$2"));
        }
    }

    private static List<Map<String, Object>> load(String text) {
        var yaml = new TextYaml();
        yaml.setResources(new ByteArrayResource(text.getBytes(StandardCharsets.UTF_8)));
        List<Map<String, Object>> documents = new ArrayList<>();
        yaml.process((properties, document) -> documents.add(yaml.getFlattenedMap(document)));
        return documents;
    }

    @Override
    protected Yaml createYaml() {
        var loading = new LoaderOptions();
        loading.setAllowDuplicateKeys(false);
        var dumping = new DumperOptions();
        return new Yaml(new SafeConstructor(loading), new Representer(dumping), dumping, loading, new AsText());
    }

    private static final class AsText extends Resolver {
        @Override
        public Tag resolve(NodeId kind, String value, boolean implicit) {
            Tag tag = super.resolve(kind, value, implicit);
            return kind != NodeId.scalar || tag.equals(Tag.NULL) || tag.equals(Tag.MERGE) ? tag : Tag.STR;
        }
    }
}
