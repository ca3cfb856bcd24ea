namespace Skein.Workloads.Trees;

/// <summary>Keeps the values of the columns that no tree splits on out of a saved model.</summary>
internal static class TreeColumns
{
    /// <summary>Returns the features that a model splits on.</summary>
    public static IEnumerable<TreeFeature> ListUsed(TreeModel model) => model.Content.Trees
        .SelectMany(static tree => tree.Splits).Select(static split => split.Feature).Distinct().Select(at => model.Features.All[at]);

    /// <summary>Returns the description of some trees without their <see cref="UnusedValues"/>.</summary>
    public static ModelDescription RemoveUnusedValues(ModelDescription description, IEnumerable<TreeModel> models)
    {
        HashSet<string> used = [.. models.SelectMany(ListUsed).Select(static feature => feature.Column!.Name)];
        return description with { Preprocessing = UnusedValues.Remove(description.Preprocessing!, used, TreeFeatures.MaxWords) };
    }

    /// <summary>Like <see cref="TreeModel.Format"/>, with only the categories, words and ranges that a description has kept.</summary>
    public static IEnumerable<string> Format(TreeModel model, ModelDescription description)
    {
        var features = new TreeFeatures(TablePreprocessor.FromJson(description.Preprocessing!));
        TreeText content = model.Content;
        if (content.FeatureInfos?.Split(' ') is { } ranges)
        {
            IEnumerable<string> kept = features.All.Zip(ranges, static (feature, range) => feature.Column!.IsUnused ? "none" : range);
            content = content with { FeatureInfos = string.Join(' ', kept) };
        }

        return content.Format(features, model.Scores);
    }
}
