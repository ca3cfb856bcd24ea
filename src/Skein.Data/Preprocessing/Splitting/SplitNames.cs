using System.Text.RegularExpressions;

namespace Skein.Data.Preprocessing.Splitting;

/// <summary>The words by which the name of a file or folder stands for a split, for data of any kind.</summary>
internal static partial class SplitNames
{
    /// <summary>Returns the split that a name such as <c>seg_train</c> or <c>val2017</c> stands for or null, and its other words.</summary>
    public static (RowRole? Split, string Words) Parse(string name)
    {
        ILookup<bool, string> namesSplit = WordsOf(name).ToLookup(static word => Find(word) is not null);
        return (
            namesSplit[true].ToArray() is [var only] ? Find(only)?.Split : null,
            string.Join(' ', namesSplit[false].Where(static word => word is not ("set" or "data" or "dataset" or "images" or "imgs"))));
    }

    /// <summary>Returns the split of the last word in a name that stands for one, or null.</summary>
    public static RowRole? LastIn(string name) =>
        WordsOf(name).Select(static word => Find(word)?.Split).LastOrDefault(static split => split is not null);

    /// <summary>Returns the split of a name such as <c>test-01.csv</c>, which is held out even with no training split beside it.</summary>
    public static RowRole? HeldOut(string name) =>
        Find(SingleWord().Match(name).Groups["word"].Value.ToLowerInvariant()) is (var split, StandsAlone: true) ? split : null;

    /// <summary>Names one or more files or images by the first, as a singular.</summary>
    public static string Describe(string first, long count, string unit) =>
        count > 1 ? $"{first} with {Plural.Count(count - 1, $"more {unit}")}" : first;

    /// <summary>Returns the note that a split is held out by its name.</summary>
    public static Notice NotePurpose(string name, bool isScored) => new(NoticeCode.HeldOutRows,
        $"{name} {(isScored ? "gives the test metrics" : "is the validation data")} because of its name, and is not trained on");

    /// <summary>Returns the note that a named split has no part in the job.</summary>
    public static Notice NoteUnused(string name, string reason) => new(NoticeCode.UnusedFile, $"left out {name}: {reason}");

    private static IEnumerable<string> WordsOf(string name) => Word().Matches(name).Select(static word => word.Value.ToLowerInvariant());

    private static (RowRole Split, bool StandsAlone)? Find(string word) => word switch
    {
        "train" or "training" or "trn" => (RowRole.Training, false),
        "val" or "valid" or "validation" => (RowRole.Validation, true),
        "validate" or "dev" or "eval" or "evaluation" => (RowRole.Validation, false),
        "test" or "holdout" => (RowRole.Test, true),
        "testing" or "tst" => (RowRole.Test, false),
        [.. var stem, 's', 'e', 't'] => Find(stem),
        [.. var stem, 'd', 'a', 't', 'a'] => Find(stem),
        ['d', 'a', 't', 'a', .. var stem] => Find(stem),
        _ => null,
    };

    [GeneratedRegex(@"\p{Lu}?\p{Ll}+|\p{Lu}+(?!\p{Ll})")]
    private static partial Regex Word();

    [GeneratedRegex(@"(?i)^(?:split=)?(?<word>[a-z]+?)(?:[-_]?(?:set|data))?(?:[-_0-9]|of)*(?:\.|$)")]
    private static partial Regex SingleWord();
}
