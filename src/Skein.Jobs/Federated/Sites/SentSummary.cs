using System.Text;
using System.Text.Json;
using Skein.Federated.Devices.Client;

namespace Skein.Jobs.Federated.Sites;

/// <summary>The totals of a site's <c>sent.jsonl</c>, for its report.</summary>
/// <param name="Since">The time of the first message.</param>
/// <param name="Kinds">The totals of each kind of message, the largest first.</param>
internal sealed record SentSummary(DateTimeOffset Since, IReadOnlyList<SentKind> Kinds)
{
    /// <summary>Reads the record in a site's state. Returns null if it was moved away, and skips a line that a crash has cut.</summary>
    public static SentSummary? Read(string stateDirectory)
    {
        string path = Path.Combine(stateDirectory, SentRecord.FileName);
        if (!File.Exists(path)) return null;
        DateTimeOffset? since = null;
        Dictionary<string, SentKind> kinds = [];
        foreach (string text in File.ReadLines(path))
        {
            if (ForeignJson.ParseOrNull<Line>(Encoding.UTF8.GetBytes(text), JsonSerializerOptions.Web) is not { Kind: { } kind } line)
            {
                continue;
            }

            since ??= line.Time;
            SentKind total = kinds.GetValueOrDefault(kind) ?? new(kind, 0, 0, 0, 0);
            kinds[kind] = total with
            {
                Messages = total.Messages + 1,
                Bytes = total.Bytes + line.Bytes,
                Masked = total.Masked + (line.Masked == true ? 1 : 0),
                Noised = total.Noised + (line.Noised == true ? 1 : 0),
            };
        }

        return since is { } first ? new(first, [.. kinds.Values.OrderByDescending(static total => total.Bytes)]) : null;
    }

    private sealed record Line(DateTimeOffset Time, string? Kind, long Bytes, bool? Masked, bool? Noised);
}

/// <summary>The totals of one kind of message.</summary>
/// <param name="Kind">The name of the kind.</param>
/// <param name="Messages">The number of messages.</param>
/// <param name="Bytes">The total size of the messages.</param>
/// <param name="Masked">The number of messages that secure aggregation has masked.</param>
/// <param name="Noised">The number of messages that had the site's own noise.</param>
internal sealed record SentKind(string Kind, long Messages, long Bytes, long Masked, long Noised);
