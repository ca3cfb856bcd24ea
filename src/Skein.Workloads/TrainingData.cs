using Skein.Training;

namespace Skein.Workloads;

/// <summary>The loaded data of a workload, in datasets of any kind. Owns those that are disposable.</summary>
/// <param name="Train">The training split.</param>
/// <param name="Test">The split on which the final model is evaluated.</param>
public sealed record TrainingData(Dataset<(Tensor Features, Tensor Labels)> Train, Dataset<(Tensor Features, Tensor Labels)> Test)
    : IDisposable
{
    /// <summary>
    /// The validation split and its early-stopping rule; null for none. <c>--evaluate-every</c> overrides its interval. Strategies whose
    /// workers never synchronize skip it, and models with remote tables ignore <see cref="Validation{TBatch}.KeepBest"/>.
    /// </summary>
    public Validation<(Tensor Features, Tensor Labels)>? Validation { get; init; }

    /// <summary>
    /// The workload as fitted to this data, or null if nothing depends on the data. It replaces the original once the data is loaded, so
    /// its models, loss, description and default epochs, batch size and learning rate may depend on the data. Its model names and default
    /// optimizer must be the original's, and it must be the same on every rank.
    /// </summary>
    public Workload? Fitted { get; init; }

    /// <summary>
    /// The classes or the scale of the labels. With it, a run reports <c>test_metrics</c> and <c>baseline_metrics</c>; see
    /// <see cref="ModelScoring"/>. Null reports only the loss and the accuracy.
    /// </summary>
    public Target? Target { get; init; }

    /// <summary>About how often a job validates within its recipe's epochs; null for after every epoch.</summary>
    internal int? Validations { get; init; }

    /// <summary>The audit of the split; null only for a task that <see cref="Tasks.TaskTraits.HasOwnSplit"/>.</summary>
    internal SplitAudit? Audit { get; init; }

    /// <summary>The classes, groups and times of a table's rows or of related images; null for other data.</summary>
    internal SplitKeys? Split => Audit?.Keys;

    /// <summary>How the test samples were chosen; null if the job's options tell that.</summary>
    internal Tasks.HeldOutRows? HeldOut { get; init; }

    /// <summary>A language model's test samples without those that repeat the training data; null if all or none do.</summary>
    internal Dataset<(Tensor Features, Tensor Labels)>? UnseenTest { get; init; }

    /// <summary>The test rows that <see cref="Test"/> lacks, because the model lacks their labels; null if there are none.</summary>
    internal UnknownTestRows? UnknownTest { get; init; }

    /// <summary>The sizes and the sources of a language model's held-out text; null for other data.</summary>
    internal Language.ScoredText? ScoredText { get; init; }

    /// <summary>Whether the validation split came from files of its own, instead of being drawn at random.</summary>
    internal bool HasValidationFiles { get; init; }

    /// <summary>Whether the epoch is cross-fitted on several ranks as on one, although they divide the validation rows.</summary>
    internal bool CrossFitsDividedRows { get; init; }

    /// <summary>For a pretrained language model, the way to compare it before and after training; otherwise null.</summary>
    internal Tasks.BaseComparison? BaseComparison { get; init; }

    /// <summary>Returns a view of the splits as in-memory tensors. Dispose either the view or this object.</summary>
    /// <exception cref="NotSupportedException">A split is not an <see cref="InMemoryDataset"/>.</exception>
    public WorkloadData InMemory() => (Train, Test) is (InMemoryDataset train, InMemoryDataset test)
        ? new WorkloadData(train, test)
        : throw new NotSupportedException(
            $"federated training and {nameof(Workload)}.{nameof(Workload.Evaluate)} need the data as {nameof(InMemoryDataset)}s");

    /// <summary>Ties the checkpoints of the training split to its rows, and to the preprocessing that was fitted to them.</summary>
    internal TrainingData PreprocessedBy(Workload fitted)
    {
        if (Train.PreprocessingDigest is not null || fitted is not { InspectData: not null, DescribeModel: { } describe }) return this;
        ModelDescription description = describe(fitted.Models[0].Name);
        // Other text is split again, so a resume that only warned would train on passages that the run has held out.
        bool isSplitBySkein = Target is not null || description.Task == ModelTasks.LanguageModel;
        if (isSplitBySkein) Train.PreprocessingDigest = description.DigestPreprocessing();
        return this;
    }

    /// <summary>Disposes the datasets.</summary>
    public void Dispose()
    {
        foreach (IDisposable owned in new[] { Train, Test, Validation?.Data }.OfType<IDisposable>().Distinct()) owned.Dispose();
    }
}

/// <summary>The result of checking a workload's data before a run starts.</summary>
/// <param name="Fitted">The workload as fitted to the data; see <see cref="TrainingData.Fitted"/>.</param>
/// <param name="Report">Lines to show the user, such as column types and warnings.</param>
public sealed record DataInspection(Workload Fitted, IReadOnlyList<string> Report);
