using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Core.Files;

namespace Skein.Preprocessing.Inputs;

/// <summary>
/// Hands a <c>tokenizer.json</c> to Hugging Face's library. The caller names the library, so that packages without text need not carry it.
/// </summary>
internal static class TokenizerJson
{
    /// <summary>Loads a tokenizer without the truncation and padding that it records, which transformers ignores too.</summary>
    /// <param name="content">The tokenizer. Those two fields are cleared.</param>
    /// <param name="loadFile">The library's loader, which reads only files.</param>
    /// <exception cref="IOException">The temporary folder cannot be written.</exception>
    public static T Load<T>(JsonObject content, Func<string, T> loadFile)
    {
        content["truncation"] = null;
        content["padding"] = null;
        using TemporaryDirectory temporary = CreateDirectory();
        string path = temporary.PathOf("tokenizer.json");
        using (FileStream file = File.Create(path))
        using (var writer = new Utf8JsonWriter(file))
        {
            content.WriteTo(writer);
        }

        return loadFile(path);
    }

    // A service's container often has a read-only file system.
    public static TemporaryDirectory CreateDirectory()
    {
        try
        {
            return new("skein-tokenizer-");
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            throw new IOException(
                $"loading a tokenizer needs a temporary file, but {Path.GetTempPath()} cannot be written: set TMPDIR, or TMP on Windows, "
                + "to a writable folder", error);
        }
    }
}
