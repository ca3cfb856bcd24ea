using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Schemas;
using Skein.Federated.Devices.Statistics;
using Skein.Preprocessing.Csv;

namespace Skein.Jobs.Federated.Sites;

/// <summary>Compares a site's columns with the preprocessing that follows from all sites' statistics. It sends nothing.</summary>
/// <remarks>
/// A column seems to have other units if 40% of all sites' values lie outside this site's range, and differ by a factor of 1.8 or more. A
/// site with most of the rows is therefore not warned, but the others are. That check is skipped under differential privacy and for anomaly
/// detectors. A column seems to have other codes if the site has none of the schema's values or, if the schema lists none, at most half of
/// the vocabulary.
/// </remarks>
internal static class ColumnChecks
{
    private const int FewestValues = 20;

    // Just below the share of the other site in a federation of two equal ones.
    private const double MinShareOutside = 0.4;

    // Just below the smallest common ratio of units, that of pounds and kilograms.
    private const double MinRatio = 1.8;

    /// <summary>Returns a warning for each column that is empty, or seems to have other units or codes.</summary>
    public static IEnumerable<Notice> Compare(SchemaRows rows, LocalColumns own, TablePreprocessor agreed)
    {
        foreach ((SchemaColumn column, Column cells, ColumnEncoder encoder) in rows.Schema.Inputs.Zip(rows.Inputs, agreed.Columns))
        {
            if (rows.Withheld.Contains(column.Name)) continue;
            bool isEmpty = Enumerable.Range(0, cells.Length).All(cells.IsMissing);
            string? difference = encoder switch
            {
                _ when isEmpty => "is empty at this site: check the export",
                { IsUnused: true } => null,
                NumberEncoder => CompareUnits(own.NumbersOf(column.Name), agreed.Quantiles?.GetValueOrDefault(column.Name) ?? []),
                CategoryEncoder known => CompareCodes(own.CategoriesOf(column.Name).Rows, column, known, rows.Schema.MinimumCount),
                _ => null,
            };
            if (difference is not null) yield return new(NoticeCode.SiteDifference, $"'{column.Name}' {difference}");
        }
    }

    private static string? CompareUnits(double[] values, double?[] quantiles)
    {
        double[] pooled = [.. quantiles.OfType<double>()];
        if (values.Length < FewestValues || pooled is []) return null;

        double[] own = [.. values.Order()];
        double low = own[own.Length / 100];
        double high = own[^(1 + (own.Length / 100))];
        double[] outside = Array.FindAll(pooled, value => (float)value < (float)low || (float)value > (float)high);
        if (outside.Length < MinShareOutside * pooled.Length) return null;

        double elsewhere = outside[outside.Length / 2];
        double ratio = elsewhere / own[own.Length / 2];
        if (ratio is > 1 / MinRatio and < MinRatio) return null;
        return $"lies from {low:G4} to {high:G4} at this site, but around {elsewhere:G4} at others: check its unit and its codes";
    }

    private static string? CompareCodes(KeyValuePair<string, int>[] counts, SchemaColumn column, CategoryEncoder known, int minimumCount)
    {
        string[] frequent = [.. counts.Where(one => one.Value >= minimumCount).Select(static one => one.Key)];
        string[] unknown = Array.FindAll(frequent, value => known.IdOf(value) == 0);
        if (unknown is not [])
        {
            return $"has values that the shared vocabulary lacks, so the model cannot learn them ({NameLookup.List(unknown)}): "
                + "check the codes, or have them listed in the schema of a new model";
        }

        // A column with one value at each site, such as its region, differs by nature.
        if (frequent.Length < 2) return null;
        HashSet<int> used = [.. counts.Select(one => known.IdOf(one.Key))];
        string[] unused = [.. known.Values.Where(value => value != "" && !used.Contains(known.IdOf(value)))];
        bool wouldShowAll = counts.Sum(static one => one.Value) >= FewestValues * used.Count;
        bool differs = column.Values is [] ? wouldShowAll && unused.Length >= used.Count : !column.Values.Except(unused).Any();
        return differs ? $"has {NameLookup.List(frequent)} at this site, but {NameLookup.List(unused)} at others: check its codes" : null;
    }
}
