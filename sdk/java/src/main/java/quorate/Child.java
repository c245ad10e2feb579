package quorate;

/**
 * An entry of a directory. It may be a key, a directory, or both.
 *
 * @param name the last segment of its path
 * @param isKey whether the path has a value
 * @param isDirectory whether there are paths below it
 */
public record Child(String name, boolean isKey, boolean isDirectory) {}
