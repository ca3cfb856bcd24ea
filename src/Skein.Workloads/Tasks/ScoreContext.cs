namespace Skein.Workloads.Tasks;

/// <summary>Why a model is measured: for the test or the validation metrics, or because it is the model of <c>--init-from</c>.</summary>
internal enum ScorePurpose { Test, Validation, Initial }

/// <summary>What a task measures. It owns none of it.</summary>
/// <param name="Data">The job's data.</param>
/// <param name="Description">The model's description.</param>
/// <param name="Model">The whole model, in evaluation mode.</param>
/// <param name="Peers">The ranks that score together: each takes its share, and all get the merged result.</param>
internal sealed record ScoreContext(TaskData Data, ModelDescription Description, nn.Module<Tensor, Tensor> Model, ReadingGroup Peers)
{
    public ScorePurpose Purpose { get; init; }

    /// <summary>The predictions of cross-validation, or null.</summary>
    public OutOfFold? Folds { get; init; }

    /// <summary>Whether the validation rows chose the model's epoch.</summary>
    public bool ChoseEpoch { get; init; }

    /// <summary>The cross-fitted choice of that epoch, or null.</summary>
    public EpochChoice? Epochs { get; init; }

    /// <summary>Whether the learner held out rows of its own, which choose the threshold unless there are folds.</summary>
    public bool HasOwnValidation { get; init; }

    /// <summary>Whether optional work must be cut short.</summary>
    public bool IsShortOfTime { get; init; }

    /// <summary>Whether the score of a network must include its loss, because no trainer has evaluated it.</summary>
    public bool MeasuresLoss { get; init; }

    /// <summary>The rows that a rank reads at once; null for the default of <see cref="BatchScorer"/>.</summary>
    public int? BatchSize { get; init; }

    /// <summary>The most rows in a forward pass; null for a whole batch. Ranks need not agree on it.</summary>
    public int? MicroBatch { get; init; }

    /// <summary>The predictions that chose the threshold. All copies of this context share them.</summary>
    public KeptPredictions Kept { get; } = new();

    /// <summary>The group or period of each test row, for data without a <see cref="TrainingData.Split"/>.</summary>
    public byte[]? Blocks { get; init; }

    /// <summary>Whether each test row of such data repeats the training data; null if none does.</summary>
    public bool[]? Seen { get; init; }

    public TaskOptions Options => Data.Options;

    /// <summary>The data of a task whose rows are tensors.</summary>
    public SampleData Samples => (SampleData)Data;

    public TrainingData Splits => Data.Splits!;

    /// <summary>The rows to score for the <see cref="Purpose"/>.</summary>
    public Dataset<(Tensor Features, Tensor Labels)> Rows => Purpose == ScorePurpose.Validation ? Splits.Validation!.Data : Samples.Scored;
}
