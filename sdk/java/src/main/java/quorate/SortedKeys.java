package quorate;

import java.util.AbstractCollection;
import java.util.ArrayDeque;
import java.util.Collection;
import java.util.Comparator;
import java.util.Iterator;
import java.util.List;
import java.util.Spliterator;
import java.util.Spliterators;
import quorate.internal.google.protobuf.ByteString;
import quorate.internal.v1.Event;

/**
 * Immutable keys in byte order. A change copies only one path of a balanced tree, and shares all other nodes.
 *
 * <p>Invariant: the heights of a node's two subtrees differ by at most 1, as in any AVL tree.
 */
final class SortedKeys extends AbstractCollection<KeyValue> {
    static final SortedKeys EMPTY = new SortedKeys(null);
    static final Comparator<ByteString> ORDER = ByteString.unsignedLexicographicalComparator();

    private static final class Node {
        final Node left;
        final KeyValue kv;
        final Node right;
        final int height;
        final int size;

        Node(Node left, KeyValue kv, Node right) {
            this.left = left;
            this.kv = kv;
            this.right = right;
            height = Math.max(heightOf(left), heightOf(right)) + 1;
            size = sizeOf(left) + sizeOf(right) + 1;
        }
    }

    /** Null is the empty tree. */
    private final Node root;

    private SortedKeys(Node root) {
        this.root = root;
    }

    /** The keys that these events put. Each key may occur only once. Sorted events take linear time. */
    static SortedKeys of(Collection<Event> events) {
        return new SortedKeys(build(events.stream()
                .filter(event -> event.getKind() != Event.Kind.DELETE)
                .map(event -> new KeyValue(event.getKv()))
                .sorted(Comparator.comparing(kv -> kv.wire.getKey(), ORDER))
                .toList()));
    }

    SortedKeys with(Collection<Event> changes) {
        Node changed = root;
        for (Event change : changes) {
            KeyValue kv = change.getKind() == Event.Kind.DELETE ? null : new KeyValue(change.getKv());
            changed = set(changed, change.getKv().getKey(), kv);
        }
        return new SortedKeys(changed);
    }

    /** Null for a missing key. */
    KeyValue get(ByteString key) {
        Node node = root;
        while (node != null) {
            int order = ORDER.compare(key, node.kv.wire.getKey());
            if (order == 0) {
                return node.kv;
            }
            node = order < 0 ? node.left : node.right;
        }
        return null;
    }

    int height() {
        return heightOf(root);
    }

    @Override
    public int size() {
        return sizeOf(root);
    }

    @Override
    public Iterator<KeyValue> iterator() {
        var path = new ArrayDeque<Node>();
        descendLeft(root, path);
        return new Iterator<>() {
            @Override
            public boolean hasNext() {
                return !path.isEmpty();
            }

            @Override
            public KeyValue next() {
                Node node = path.pop();
                descendLeft(node.right, path);
                return node.kv;
            }
        };
    }

    /** The default does not tell a stream that the order matters. */
    @Override
    public Spliterator<KeyValue> spliterator() {
        return Spliterators.spliterator(this, Spliterator.ORDERED);
    }

    private static void descendLeft(Node from, ArrayDeque<Node> path) {
        for (Node node = from; node != null; node = node.left) {
            path.push(node);
        }
    }

    private static Node build(List<KeyValue> sorted) {
        if (sorted.isEmpty()) {
            return null;
        }
        int middle = sorted.size() / 2;
        return new Node(
                build(sorted.subList(0, middle)), sorted.get(middle), build(sorted.subList(middle + 1, sorted.size())));
    }

    /** A null for {@code kv} deletes the key. */
    private static Node set(Node node, ByteString key, KeyValue kv) {
        if (node == null) {
            return kv == null ? null : new Node(null, kv, null);
        }
        int order = ORDER.compare(key, node.kv.wire.getKey());
        if (order < 0) {
            return balanced(set(node.left, key, kv), node.kv, node.right);
        }
        if (order > 0) {
            return balanced(node.left, node.kv, set(node.right, key, kv));
        }
        if (kv != null) {
            return new Node(node.left, kv, node.right);
        }
        if (node.right == null) {
            return node.left;
        }
        Node successor = node.right;
        while (successor.left != null) {
            successor = successor.left;
        }
        return balanced(node.left, successor.kv, set(node.right, successor.kv.wire.getKey(), null));
    }

    /** Joins two subtrees whose heights differ by at most 2. */
    private static Node balanced(Node left, KeyValue kv, Node right) {
        if (heightOf(left) > heightOf(right) + 1) {
            Node inner = left.right;
            return heightOf(left.left) >= heightOf(inner)
                    ? new Node(left.left, left.kv, new Node(inner, kv, right))
                    : new Node(new Node(left.left, left.kv, inner.left), inner.kv, new Node(inner.right, kv, right));
        }
        if (heightOf(right) > heightOf(left) + 1) {
            Node inner = right.left;
            return heightOf(right.right) >= heightOf(inner)
                    ? new Node(new Node(left, kv, inner), right.kv, right.right)
                    : new Node(new Node(left, kv, inner.left), inner.kv, new Node(inner.right, right.kv, right.right));
        }
        return new Node(left, kv, right);
    }

    private static int heightOf(Node node) {
        return node == null ? 0 : node.height;
    }

    private static int sizeOf(Node node) {
        return node == null ? 0 : node.size;
    }
}
