using System.Text.Json.Nodes;
using Skein.Data.Preprocessing.Encoders;
using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Series.Forecasting;
using Skein.Workloads.Trees;

namespace Skein.Workloads.Forecasting;

/// <summary>Stores a plan's columns in a model, and removes the provisional ones on which its forecasts do not depend.</summary>
/// <remarks>
/// A further column stays an input if it passes the <c>ColumnScreening</c> and the trained model uses it. Of any other, the model stores
/// only the name. <c>--init-from</c> keeps the initial model's columns. A column counts as known in advance if <c>--known-columns</c> names
/// it, or if the training data ends with a horizon of rows that have it but no target.
/// </remarks>
internal static class ForecastColumns
{
    /// <summary>Returns the preprocessing of a table of the trees' features, with the plan.</summary>
    public static JsonObject CreatePreprocessing(ForecastPlan plan, TableReading? reading)
    {
        IEnumerable<ColumnEncoder> features = ForecastFeatures.Describe(plan).Select(static ColumnEncoder (feature) =>
            feature.Category?.Categories is { } values
                // The trees would take an empty cell for a value that is not known.
                ? new CategoryEncoder { Name = feature.Name, Values = [.. values.Select(static (value, at) => $"{at + 1}: {value}")] }
                : new NumberEncoder { Name = feature.Name, Center = 0, Spread = 1 });
        JsonObject json = new TablePreprocessor([.. features], new Target(plan.Target), NumberFeatures.Raw).ToJson();
        json["kind"] = ForecastPlan.Kind;
        json[plan.Field] = plan.ToJson();
        json[TableReading.Field] = reading?.Of(plan.Columns.Select(static column => column.Name), plan.Target).ToJson();
        return json;
    }

    /// <summary>Returns the note that names some columns, and the ways to keep them.</summary>
    public static Notice NoteLeftOut(ForecastColumn[] columns, string reason)
    {
        string names = NameLookup.List(Array.ConvertAll(columns, static column => column.Name));
        return new(NoticeCode.UnusedColumn, $"left out {names}: {reason}; --column NAME:TYPE or --known-columns keeps a column");
    }

    /// <summary>Returns the provisional columns that have no linear effect, and no split in trees that count.</summary>
    public static ForecastColumn[] FindUnused(ModelDescription description, TreeModel trees)
    {
        var plan = ForecastPlan.Of(description.Preprocessing);
        ForecastColumn[] candidates =
            [.. plan.Columns.Where((column, at) => column.IsProvisional && plan.Effects?.Any(term => term.Column == at) != true)];
        if (candidates is [] || !UsesTrees(description, plan)) return candidates;

        HashSet<string> used = [.. TreeColumns.ListUsed(trees).Select(static feature => feature.Column!.Name)];
        return Array.FindAll(candidates, column => used.IsSubsetOf(ListFeatures(Remove(plan, [column]))));
    }

    /// <summary>Returns a model with the same forecasts that lacks the unused columns. The caller disposes its trees.</summary>
    public static (ModelDescription Description, TreeModel Trees) Remove(
        ModelDescription description, TreeModel trees, ForecastColumn[] unused)
    {
        var whole = ForecastPlan.Of(description.Preprocessing);
        ForecastPlan plan = Remove(whole, unused);
        JsonObject preprocessing = CreatePreprocessing(plan, TableReading.Of(description.Preprocessing));
        string[] before = ListFeatures(whole), after = ListFeatures(plan);
        // Trees without weight may still split on those columns.
        Tree[] kept = UsesTrees(description, plan)
            ? [.. trees.Content.Trees.Select(tree => tree.WithFeatures(feature => Array.IndexOf(after, before[feature])))]
            : [Tree.Constant(0)];
        TreeText content = trees.Content with { Trees = kept, FeatureInfos = null };
        return (description with { Preprocessing = preprocessing }, new(TablePreprocessor.FromJson(preprocessing)) { Content = content });
    }

    private static ForecastPlan Remove(ForecastPlan plan, ForecastColumn[] unused)
    {
        List<ForecastColumn> kept = [.. plan.Columns.ExceptBy(unused.Select(static one => one.Name), static one => one.Name)];
        EffectTerm[]? effects = plan.Effects?.Select(term => term with { Column = kept.IndexOf(plan.Columns[term.Column]) }).ToArray();
        string[] omitted = [.. plan.OmittedColumns ?? [], .. unused.Select(static one => one.Name)];
        return plan with { Columns = kept, Effects = effects, OmittedColumns = omitted };
    }

    private static string[] ListFeatures(ForecastPlan plan) => [.. ForecastFeatures.Describe(plan).Select(static feature => feature.Name)];

    private static bool UsesTrees(ModelDescription description, ForecastPlan plan)
    {
        var calibration = ForecastCalibration.Of(description.Architecture.Options, plan.Horizon);
        return HasTrees(calibration.Plain) || HasTrees(calibration.Informed);

        // The classical forecasts may leave the trees no share but a rounding error.
        static bool HasTrees(ForecastBlend blend) => blend.Shift(correction: 1, classical: default) > 1e-9;
    }
}
