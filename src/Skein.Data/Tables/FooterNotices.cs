using System.Text.RegularExpressions;

namespace Skein.Data.Tables;

/// <summary>Gives one kind of footer one note, however many files end with it.</summary>
internal static partial class FooterNotices
{
    private const string Others = "; likewise in other files";

    /// <summary>Keeps the first notice of each kind, and all other distinct notices. Merged notices can be merged again.</summary>
    public static IEnumerable<Notice> Merge(IEnumerable<Notice> notices) =>
        notices.Distinct().GroupBy(FindCause, static (_, same) => Join([.. same]));

    /// <summary>Returns the text that the notices of one kind share.</summary>
    public static string FindCause(Notice notice)
    {
        Match footer = Footer().Match(notice.Text);
        return footer.Success ? footer.Groups["kind"].Value : notice.Text;
    }

    private static Notice Join(Notice[] same)
    {
        Notice first = same[0];
        bool isComplete = same.Length == 1 || first.Text.EndsWith(Others, StringComparison.Ordinal);
        return isComplete ? first : first with { Text = first.Text + Others };
    }

    [GeneratedRegex(@"^skipped \w+ rows? (?<kind>of totals|of notes|without any value) at the end of ")]
    private static partial Regex Footer();
}
