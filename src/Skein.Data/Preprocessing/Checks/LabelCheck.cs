namespace Skein.Data.Preprocessing.Checks;

/// <summary>Recognizes a target that holds several labels per row, which would otherwise train with each combination as a class.</summary>
internal static class LabelCheck
{
    private const int FewestCombinations = 2;

    /// <summary>Refuses lists, and adds a notice for labels such as <c>a|b</c> that join other labels.</summary>
    /// <exception cref="InvalidDataException">Most labels are lists, tuples or objects.</exception>
    public static void RefuseLists(string target, Dictionary<string, long> labels, List<Notice> notices)
    {
        string[] lists = [.. labels.Keys.Where(IsList)];
        if (lists.Length * 2 > labels.Count)
        {
            throw new InvalidDataException(
                $"the target '{target}' holds lists such as {CellText.Quote(lists.MaxBy(static list => list.Length))}, but a model "
                + "predicts one class or number per row: keep one value, or train one model on a yes/no column for each label");
        }

        string[] joined = [.. labels.Keys.Where(label => !NumberParser.IsNumber(label)
            && label.Split(['|', ';', ','], StringSplitOptions.TrimEntries) is [_, _, ..] parts && parts.All(labels.ContainsKey))];
        if (joined.Length < FewestCombinations) return;
        notices.Add(NoticeCode.InferredTarget,
            $"the target '{target}' joins several labels, as in {CellText.Quote(joined[0])}: each combination is a separate class; "
            + "for independent labels, make a yes/no column for each and train one model per column");
    }

    /// <summary>Returns the remedy for a class that a table reads as a missing value.</summary>
    public static string ExplainMissing(string word) => $"{CellText.Quote(word)} counts as missing: if it is a class, pass --missing \"\"";

    // Intervals such as [0, 10) and words such as [removed] are classes.
    private static bool IsList(string label) => label.Trim() switch
    {
        "[]" or ['[' or '{' or '(', '"' or '\'', .., ']' or '}' or ')'] => true,
        ['[', .., ']'] list => list.Contains(',') || CellValues.ParseVector(list) is not null,
        _ => false,
    };
}
