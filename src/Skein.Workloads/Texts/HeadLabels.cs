using System.Globalization;
using Skein.Preprocessing.Csv;
using Skein.Training;
using Skein.Workloads.Pretrained;

namespace Skein.Workloads.Texts;

/// <summary>Keeps each row of a stored head with its name in <c>id2label</c>, whatever the order of the new labels.</summary>
internal static class HeadLabels
{
    /// <summary>Says what becomes of the stored head, unless every label is in it.</summary>
    public static IEnumerable<Notice> Notes(PretrainedModel model, IReadOnlyList<string> labels)
    {
        int[] rows = RowsOf(model, labels);
        if (model.Labels.Count == 0 || !rows.Contains(-1)) return [];
        string outcome = rows.Any(static row => row >= 0) || labels.Count != model.Labels.Count || IsFineTuned(model)
            ? "their rows of the head are trained anew"
            : "the head's rows go to the labels in sorted order; rename the labels if that is wrong";
        string unknown = NameLookup.List([.. labels.Where((_, at) => rows[at] < 0)]);
        return [new(
            NoticeCode.ChangedVocabulary, $"the model's id2label has {NameLookup.List(model.Labels)} but not {unknown}, so {outcome}")];
    }

    /// <summary>Rearranges the head of a classifier that <paramref name="model"/> has just created.</summary>
    public static nn.Module<Tensor, Tensor> Arrange(PretrainedModel model, Target target, nn.Module<Tensor, Tensor> classifier)
    {
        int[] rows = RowsOf(model, target.Labels);
        if (rows.All(static row => row < 0) || rows.SequenceEqual(Enumerable.Range(0, model.Labels.Count))) return classifier;
        MappedModule stored = model.Modules(model.ShapeFor(model.Labels.Count))[^1];
        nn.Module head = classifier.named_modules().First(entry => entry.name == stored.Own).module;
        DeferredWeights.Load(head);
        using var scope = NewDisposeScope();
        using var noGradient = no_grad();
        foreach ((string name, Tensor values) in model.Weights.State([stored]))
        {
            Tensor parameter = head.get_parameter(name[(stored.Own.Length + 1)..])!.zero_();
            foreach ((int label, int row) in rows.Index().Where(static entry => entry.Item >= 0))
            {
                parameter.narrow(0, label, 1).copy_(values.narrow(0, row, 1));
            }
        }

        return classifier;
    }

    /// <summary>Returns whether Skein trained the model.</summary>
    public static bool IsFineTuned(PretrainedModel model) => File.Exists(Path.Combine(model.Folder, ModelFolder.DescriptionFile));

    // The stored row of each label, or -1. Data sets often hold the ids instead of the names.
    private static int[] RowsOf(PretrainedModel model, IReadOnlyList<string> labels)
    {
        List<string> names = [.. model.Labels];
        int[] named = [.. labels.Select(label => names.IndexOf(label) is >= 0 and var exact
            ? exact
            : names.FindIndex(name => string.Equals(name, label, StringComparison.OrdinalIgnoreCase) && !labels.Contains(name)))];
        int[] ids = [.. labels.Select(label =>
            int.TryParse(label, NumberStyles.None, CultureInfo.InvariantCulture, out int id) && id < names.Count ? id : -1)];
        return named.All(static row => row < 0) && !ids.Contains(-1) ? ids : named;
    }
}
