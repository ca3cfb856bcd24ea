using System.Collections.ObjectModel;
using System.Numerics;
using Microsoft.Extensions.Logging;

namespace Skein.Jobs.Commands;

/// <summary>A notice as the state of a logger's event, with the fields <c>Code</c> and <c>Text</c>.</summary>
internal sealed class NoticeEvent(Notice notice) : ReadOnlyCollection<KeyValuePair<string, object?>>(
    [new("Code", notice.Code), new("Text", notice.Text), new("{OriginalFormat}", "{Text}")])
{
    /// <summary>Logs a notice under an id whose name is its code.</summary>
    public static void Log(ILogger logger, Notice notice)
    {
        LogLevel level = notice.Level == NoticeLevel.Note ? LogLevel.Information : LogLevel.Warning;
        if (!logger.IsEnabled(level)) return;
        var id = new EventId(NumberOf(notice.Code), notice.Code);
        logger.Log(level, id, new NoticeEvent(notice), exception: null, static (state, _) => state.ToString());
    }

    // The level of the event already tells a warning from progress, but not a note.
    public override string ToString() => notice.Level == NoticeLevel.Note ? notice.ToString() : notice.Text;

    // A checksum stays the same when codes are added. It has 16 bits because the Windows event log takes no more.
    private static int NumberOf(string code) =>
        (ushort)code.Aggregate(0u, static (sum, letter) => BitOperations.Crc32C(sum, (byte)letter));
}
