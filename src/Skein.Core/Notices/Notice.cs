using System.Text.Json;
using System.Text.Json.Serialization;
using Skein.Core.Notices;

namespace Skein;

/// <summary>The severity of a <see cref="Notice"/>.</summary>
[JsonConverter(typeof(JsonStringEnumConverter<NoticeLevel>))]
public enum NoticeLevel
{
    /// <summary>A decision that the user should know of, such as a column that was left out.</summary>
    [JsonStringEnumMemberName("note")]
    Note,

    /// <summary>A problem that did not stop the job, such as metrics that will mislead.</summary>
    [JsonStringEnumMemberName("warning")]
    Warning,
}

/// <summary>A note or a warning of a job or a prediction; see <c>docs/reference/notices.md</c>. Immutable.</summary>
/// <param name="Code">A stable name for programs, such as <c>target-leakage</c>. The manual explains each code.</param>
/// <param name="Level">The severity, which is the same for all notices of a code.</param>
/// <param name="Text">The message for people. Its wording may change between releases.</param>
[method: JsonConstructor]
public sealed record Notice(string Code, NoticeLevel Level, string Text)
{
    internal const string NotePrefix = "note: ", WarningPrefix = "warning: ";

    internal Notice(NoticeCode code, string text)
        : this(JsonNamingPolicy.KebabCaseLower.ConvertName(code.ToString()), NoticeTraitsAttribute.Find(code)!.Level, Printable(text))
    {
    }

    /// <summary>The <see cref="Code"/>; null if this release does not know it.</summary>
    internal NoticeCode? Kind =>
        Enum.TryParse(Code.Replace("-", "", StringComparison.Ordinal), ignoreCase: true, out NoticeCode code) ? code : null;

    /// <inheritdoc cref="NoticeTraitsAttribute.IsOperational"/>
    internal bool IsOperational => NoticeTraitsAttribute.Find(Kind) is { IsOperational: true };

    /// <inheritdoc cref="NoticeTraitsAttribute.IsPublishable"/>
    internal bool IsPublishable => NoticeTraitsAttribute.Find(Kind) is { IsPublishable: true };

    /// <summary>Whether the code has a <see cref="NoticeTraitsAttribute.Label"/>.</summary>
    internal bool IsSummaryLine => Label is not null;

    private string? Label => NoticeTraitsAttribute.Find(Kind)?.Label;

    private string Prefix => IsSummaryLine ? $"  {Label,-11} "
        : Level == NoticeLevel.Note ? NotePrefix
        : !IsOperational ? WarningPrefix
        : Kind is NoticeCode.RuntimeEvent or NoticeCode.ResumedStudy ? $"skein: {WarningPrefix}" : "skein: ";

    /// <summary>Returns the line that <c>skein</c> prints: a prefix and the text, without control characters.</summary>
    public override string ToString() => Prefix + Printable(Text);

    // Names and labels come from files, and must not control the terminal.
    internal static string Printable(string line) => string.Concat(line.Select(static letter => char.IsControl(letter) ? ' ' : letter));
}
