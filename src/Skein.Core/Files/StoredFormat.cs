using System.Text;
using System.Text.Json;

namespace Skein.Core.Files;

/// <summary>
/// The name and current version of a format that Skein stores. Readers accept every version up to the current one, and refuse a newer
/// one before they interpret or change anything. Data without a version is version 1. Immutable.
/// </summary>
/// <param name="name">The format's name, such as <c>skein-run</c>.</param>
/// <param name="version">The version that is written, from 1.</param>
internal sealed class StoredFormat(string name, int version)
{
    /// <summary>The name of the JSON file that records a directory's storage format and version.</summary>
    public const string MarkerName = "format.json";

    /// <summary>The name of the format of a coordinator's state. Its marker replaces that of a run directory in the same folder.</summary>
    internal const string CoordinatorName = "skein-coordinator";

    /// <summary>The storage format of a run directory, which holds a run's configuration, summary, metrics and event logs.</summary>
    public static StoredFormat RunDirectory { get; } = new("skein-run", 1);

    /// <summary>The format of a model folder's description.</summary>
    public static StoredFormat Model { get; } = new("skein-model", 1);

    /// <summary>The format of a hyperparameter study's journal.</summary>
    public static StoredFormat Study { get; } = new("skein-study", 1);

    /// <summary>The format's name.</summary>
    public string Name => name;

    /// <summary>The format version that this release writes, and the newest that it can read.</summary>
    public int Version => version;

    /// <summary>
    /// Returns whether an exception means that a file's format version is too new to read. Do not skip such a file as corrupt.
    /// </summary>
    public static bool IsNewer(Exception error) => error is InvalidDataException { InnerException: NewerVersionException };

    /// <summary>Returns the content of a <see cref="MarkerName"/> file.</summary>
    public byte[] Marker() => Encoding.UTF8.GetBytes($$"""{"format":"{{name}}","version":{{version}}}{{'\n'}}""");

    /// <summary>Throws if a file's format version is newer than <see cref="Version"/>.</summary>
    /// <param name="file">The file, for the error message.</param>
    /// <param name="found">The version that the file states.</param>
    /// <exception cref="InvalidDataException">The version is newer; the message names the file and both versions.</exception>
    public void Check(string file, long found)
    {
        if (found <= version) return;
        throw new InvalidDataException(
            $"{file} has version {found} of the format '{name}', but this Skein reads up to version {version}: upgrade Skein",
            new NewerVersionException());
    }

    /// <summary>
    /// Throws if a JSON object's <c>version</c> field is newer than this release can read. Malformed JSON is left for the caller's parser
    /// to report.
    /// </summary>
    /// <param name="file">The file, for the error message.</param>
    /// <param name="json">The object, in UTF-8.</param>
    /// <exception cref="InvalidDataException">The version is newer; the message names the file and both versions.</exception>
    public void Check(string file, ReadOnlySpan<byte> json)
    {
        try
        {
            var reader = new Utf8JsonReader(json);
            if (!reader.Read() || reader.TokenType != JsonTokenType.StartObject) return;
            while (reader.Read() && reader.TokenType == JsonTokenType.PropertyName)
            {
                bool isVersion = reader.ValueTextEquals("version"u8);
                bool isName = reader.ValueTextEquals("format"u8);
                reader.Skip();
                bool isOfCoordinator = isName && reader.TokenType == JsonTokenType.String && reader.ValueTextEquals(CoordinatorName);
                if (isOfCoordinator && name != CoordinatorName) return;
                if (!isVersion) continue;
                if (reader.TokenType == JsonTokenType.Number && reader.TryGetInt64(out long found)) Check(file, found);
                return;
            }
        }
        catch (JsonException)
        {
            // Not JSON, so it states no version.
        }
    }

    /// <summary>
    /// Throws if a folder's <see cref="MarkerName"/> file states a format version that is newer than this release can read.
    /// </summary>
    /// <exception cref="InvalidDataException">The version is newer; the message names the file and both versions.</exception>
    public void CheckFolder(string folder)
    {
        string path = Path.Combine(folder, MarkerName);
        if (File.Exists(path)) Check(path, BoundedFile.ReadAllBytes(path));
    }

    /// <summary>Writes a folder's <see cref="MarkerName"/> file, unless it has one.</summary>
    /// <exception cref="IOException">The file cannot be written.</exception>
    public void MarkFolder(string folder)
    {
        string path = Path.Combine(folder, MarkerName);
        if (!File.Exists(path)) DurableFile.Write(path, file => file.Write(Marker()));
    }

    private sealed class NewerVersionException() : NotSupportedException("a newer version of Skein wrote this file");
}
