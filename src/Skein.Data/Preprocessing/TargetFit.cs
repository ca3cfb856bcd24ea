using Skein.Data.Prediction;

namespace Skein.Data.Preprocessing;

/// <summary>Turns the labels of a table or of images into classes.</summary>
internal static class TargetFit
{
    private const int ShortestWord = 3;

    /// <summary>Returns the target that has the given <see cref="Classes"/>, and the number of rows of each of its labels.</summary>
    /// <param name="name">The column.</param>
    /// <param name="classes">The classes in the data.</param>
    /// <param name="initial">The target of the model that training starts from, whose classes keep their indices; or null.</param>
    /// <param name="positive">The positive label that the user chose, or null.</param>
    /// <param name="notices">Receives the new classes.</param>
    /// <exception cref="ArgumentException">The positive label does not apply.</exception>
    public static (Target Target, long[] Rows) Of(
        string name, (string Label, long Rows)[] classes, Target? initial, string? positive, List<Notice> notices)
    {
        string[] labels = [.. classes.Select(static entry => entry.Label)];
        Target target = initial is null
            ? new(name) { Labels = labels, PositiveClass = PositiveOf(classes) }
            : Extend(initial with { Calibration = null }, labels, notices);
        var lookup = new LabelLookup(target.Labels);
        var rows = new long[target.Width];
        foreach ((string label, long count) in classes) rows[lookup.IndexOf(label)] += count;
        if (positive is null) return (target, rows);

        int index = IndexOfPositive(target, positive);
        return initial is null || index == initial.PositiveClass
            ? (target with { PositiveClass = index }, rows)
            : throw new ArgumentException($"--positive {positive} contradicts the positive class of --init-from: remove it");
    }

    /// <summary>Returns the class that <c>--positive</c> names.</summary>
    /// <exception cref="ArgumentException">It is not one of two classes.</exception>
    public static int IndexOfPositive(Target target, string positive)
    {
        if (target.Width != 2) throw Refuse($"needs two classes, but '{target.Name}' has {target.Labels.Count}");
        int index = new LabelLookup(target.Labels).IndexOf(positive);
        if (index < 0) throw Refuse($"is not a class of '{target.Name}': choose one of {NameLookup.List(target.Labels)}");
        return index;

        ArgumentException Refuse(string problem) => new($"--positive {positive} {problem}");
    }

    // Numbers and booleans are ordered by value. 1 and 1.0, or Yes, yes and Y, are one class under its most frequent spelling; but among
    // letters alone, F and N stay apart, although both can mean false. So do 1.1 and 1.10, which may be versions or sections.
    public static (string Label, long Rows)[] Classes(Dictionary<string, long> spellings, bool mergesWords, List<Notice>? notices = null)
    {
        (string Label, long Rows)[] all =
            [.. spellings.OrderBy(static e => e.Key, StringComparer.Ordinal).Select(static e => (e.Key, e.Value))];
        bool hasWords = all.Any(static entry => LabelLookup.ValueOf(entry.Label) is null);
        if (hasWords && !(mergesWords && IsLetterCaseNoise(spellings.Keys))) return all;
        IGrouping<string, (string Label, long Rows)>[] classes =
            hasWords ? [.. all.GroupBy(static entry => FoldCase(entry.Label))] : GroupByValue(all);
        if (classes.FirstOrDefault(static same => same.Count() > 1) is { } merged)
        {
            notices?.Add(NoticeCode.InferredTarget,
                $"labels of equal value, such as '{merged.First().Label}' and '{merged.Last().Label}', count as one class");
        }

        return [.. classes.Select(static same => (same.MaxBy(static entry => entry.Rows).Label, same.Sum(static entry => entry.Rows)))];
    }

    private static IGrouping<string, (string Label, long Rows)>[] GroupByValue((string Label, long Rows)[] all)
    {
        bool isYesOrNo = all.All(static e => LabelLookup.ValueOf(e.Label) is 0 or 1) && !all.All(static e => e.Label is [> '9']);
        return
        [
            .. all.OrderBy(static entry => LabelLookup.ValueOf(entry.Label))
                .GroupBy(e => (!isYesOrNo && e.Label.All(char.IsLetter)) || LabelLookup.ValueOf(e.Label) % 1 != 0
                    ? e.Label.ToUpperInvariant()
                    : LabelLookup.MeaningOf(e.Label)),
        ];
    }

    // Letter case may tell symbols apart, such as the genotypes Aa and aa, but hardly words such as Spam and spam.
    private static bool IsLetterCaseNoise(IEnumerable<string> labels) =>
        labels.CountBy(FoldCase).Any(static same => same.Value > 1 && same.Key.Length >= ShortestWord);

    // The spellings with one result are those that a LabelLookup matches.
    private static string FoldCase(string label)
    {
        if (label.Length == 1) return label;
        return LabelLookup.ValueOf(label) is null ? LabelLookup.MeaningOf(label) : label.ToLowerInvariant();
    }

    // Of two named classes, such as "fraud" and "legitimate", the rarer one is the one to find.
    private static int PositiveOf((string Label, long Rows)[] classes)
    {
        if (classes is not [var first, var second]) return 1;
        bool isFirstTrue = IsTrue(first.Label, second.Label);
        if (isFirstTrue != IsTrue(second.Label, first.Label)) return isFirstTrue ? 0 : 1;
        return first.Rows < second.Rows ? 0 : 1;

        // The letters T and Y mean true only beside F or N.
        static bool IsTrue(string label, string other) =>
            LabelLookup.ValueOf(label) == 1 && (label is not [var letter] || !char.IsLetter(letter) || LabelLookup.ValueOf(other) == 0);
    }

    private static Target Extend(Target initial, string[] labels, List<Notice> notices)
    {
        var known = new LabelLookup(initial.Labels);
        string[] added = [.. labels.Where(label => known.IndexOf(label) < 0)];
        string[] absent = [.. initial.Labels.Except(labels.Except(added).Select(label => initial.Labels[known.IndexOf(label)]))];
        if (absent.Length > 0)
        {
            notices.Add(
                NoticeCode.ChangedVocabulary,
                $"the data lacks the {Plural.Inflect(absent.Length, "class")} {NameLookup.List(absent)}, so the model will unlearn them");
        }

        if (added.Length == 0) return initial;
        notices.Add(
            NoticeCode.ChangedVocabulary,
            $"added the {Plural.Inflect(added.Length, "class")} {NameLookup.List(added)} to the {initial.Width} of the initial model");
        return initial with { Labels = [.. initial.Labels, .. added], Shares = [], Threshold = null };
    }
}
