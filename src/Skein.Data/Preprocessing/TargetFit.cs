using System.Globalization;
using System.Runtime.InteropServices;
using Skein.Data.Csv;
using Skein.Data.Prediction;

namespace Skein.Data.Preprocessing;

/// <summary>Chooses between classification and regression, and finds the classes of a target column.</summary>
internal static class TargetFit
{
    private const int MostClasses = 10_000, MostNumericClasses = 20;

    /// <summary>Returns whether a target is to be classified, if the user has not said.</summary>
    /// <exception cref="InvalidDataException">The column cannot be a target.</exception>
    public static bool IsClassification(ColumnProfile column, long rows, List<string> notices)
    {
        if (column.Type is ColumnType.DateTime or ColumnType.Vector)
        {
            throw new InvalidDataException(
                $"the target '{column.Name}' is a {column.Type.ToName()} column, but a target holds classes or numbers: choose another");
        }

        bool isNumber = column.Type == ColumnType.Number || column is { Type: ColumnType.Identifier, Min: not null };
        if (!isNumber || column.Distinct <= 2) return true;
        if (!column.IsInteger) return false;
        bool isFew = column.Distinct <= MostNumericClasses && rows >= 3 * column.Distinct;
        bool mayBeCodes = column.Min is 0 or 1 && column.Max <= column.Distinct && rows >= 10 * column.Distinct;
        if (isFew || mayBeCodes)
        {
            (string chosen, string other) = isFew ? ("classes", "regression") : ("quantities", "classification");
            notices.Add($"the {column.Distinct} whole numbers in '{column.Name}' are treated as {chosen}; otherwise pass --task {other}");
        }

        return isFew;
    }

    /// <summary>Reads the last column of the batches, and returns the target with the number of rows of each class, or of all.</summary>
    /// <exception cref="InvalidDataException">A target is missing, all are equal, or nearly all labels differ.</exception>
    public static (Target Target, long[] Rows) Count(ColumnSpec column, IEnumerable<TableBatch> batches, Table table, List<string> notices)
    {
        Dictionary<string, long> spellings = [];
        (double Least, double Most) range = (double.PositiveInfinity, double.NegativeInfinity);
        long rows = 0;
        foreach (TableBatch batch in batches)
        {
            Column values = batch.Columns[^1];
            for (int row = 0; row < batch.RowCount; row++)
            {
                if (values.IsMissing(row) || (column.Kind == ColumnKind.Number && !float.IsFinite((float)values.Numbers[row])))
                {
                    if (table.Options.SkipBadRows) continue;
                    throw LabeledRows.Missing(batch, row);
                }

                rows++;
                if (column.Kind == ColumnKind.Text) CollectionsMarshal.GetValueRefOrAddDefault(spellings, values.Texts[row]!, out _)++;
                else range = (Math.Min(range.Least, values.Numbers[row]), Math.Max(range.Most, values.Numbers[row]));
            }

            if (spellings.Count > MostClasses) throw TooMany($"more than the limit of {MostClasses} different values");
        }

        if (rows == 0) throw new InvalidDataException($"{table.Name} has no row with a value in the target '{column.Name}'");
        if (column.Kind == ColumnKind.Number)
        {
            return range.Least < range.Most
                ? (new(column.Name), [rows])
                : throw Constant(range.Least.ToString(CultureInfo.InvariantCulture));
        }

        (string Label, long Rows)[] classes = Classes(spellings, notices);
        if (classes.Length == 1) throw Constant(classes[0].Label);
        if (classes.Length > 0.75 * rows) throw TooMany($"{classes.Length} different values in {rows} rows");

        return (Of(column.Name, classes), [.. classes.Select(static entry => entry.Rows)]);

        InvalidDataException Constant(string value) => new(
            $"the target '{column.Name}' is constant: it is '{value}' in all {rows} rows of {table.Name}, so there is nothing to learn");

        InvalidDataException TooMany(string count) => new(
            $"the target '{column.Name}' of {table.Name} has {count}, too many for classes: choose another --target, add rows, or pass "
            + "--task regression if it holds quantities");
    }

    /// <summary>Returns the target that has the given <see cref="Classes"/>.</summary>
    public static Target Of(string name, (string Label, long Rows)[] classes)
    {
        // Of two named classes, such as "fraud" and "legitimate", the rarer one is the one to find.
        bool isFirstPositive = classes is [var first, var second] && LabelLookup.ValueOf(first.Label) is null && first.Rows < second.Rows;
        return new Target(name) { Labels = [.. classes.Select(static c => c.Label)], PositiveClass = isFirstPositive ? 0 : 1 };
    }

    // Numbers and booleans are ordered by value. 1 and 1.0, or Yes and yes, are one class under its most frequent spelling; but letters
    // such as F and N stay apart, although both can mean false.
    public static (string Label, long Rows)[] Classes(Dictionary<string, long> spellings, List<string>? notices = null)
    {
        (string Label, long Rows)[] all =
            [.. spellings.OrderBy(static e => e.Key, StringComparer.Ordinal).Select(static e => (e.Key, e.Value))];
        if (all.Any(static entry => LabelLookup.ValueOf(entry.Label) is null)) return all;
        IGrouping<string, (string Label, long Rows)>[] classes =
        [
            .. all.OrderBy(static entry => LabelLookup.ValueOf(entry.Label))
                .GroupBy(static e => e.Label.All(char.IsLetter) ? e.Label.ToUpperInvariant() : LabelLookup.MeaningOf(e.Label)),
        ];
        if (classes.FirstOrDefault(static same => same.Count() > 1) is { } merged)
        {
            notices?.Add($"labels of equal value, such as '{merged.First().Label}' and '{merged.Last().Label}', count as one class");
        }

        return [.. classes.Select(static same => (same.MaxBy(static entry => entry.Rows).Label, same.Sum(static entry => entry.Rows)))];
    }
}
