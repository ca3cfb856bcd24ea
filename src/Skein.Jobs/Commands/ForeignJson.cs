using System.Text.Json;

namespace Skein.Jobs.Commands;

/// <summary>Reads text from another process that may or may not be the expected JSON.</summary>
internal static class ForeignJson
{
    public static T? ParseOrNull<T>(ReadOnlySpan<byte> json, JsonSerializerOptions options) where T : class
    {
        try
        {
            return JsonSerializer.Deserialize<T>(json, options);
        }
        catch (JsonException)
        {
            return null;
        }
    }
}
