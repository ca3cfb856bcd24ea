using System.Text.Json;

namespace Skein.Data.Storage.Lake;

/// <summary>The content of a Delta Lake log's <c>_last_checkpoint</c>, which is only a hint.</summary>
/// <param name="Version">The version of a recent checkpoint.</param>
/// <param name="Files">The number of live files in that version, or null if the writer does not say.</param>
internal sealed record DeltaPointer(long Version, long? Files)
{
    public const string FileName = "_last_checkpoint";

    private const int LargestFile = 16 << 20;

    /// <summary>Reads the pointer of a log; null if it is missing or unusable.</summary>
    public static DeltaPointer? Read(DeltaListing log)
    {
        try
        {
            if (log.Find(FileName) is not { Length: > 0 and <= LargestFile } file) return null;
            using Stream stream = file.Open();
            JsonElement content = JsonSerializer.Deserialize<JsonElement>(stream);
            long? version = content.Find("version")?.GetInt64();
            if (version is not (>= 0 and < DeltaListing.VersionLimit)) return null;
            return new(version.Value, content.Find("numOfAddFiles")?.GetInt64());
        }
        catch (Exception error) when (
            error is IOException or UnauthorizedAccessException or JsonException or InvalidOperationException or FormatException)
        {
            // Writers overwrite the file in place, so it may be cut short or replaced while it is read.
            return null;
        }
    }
}
