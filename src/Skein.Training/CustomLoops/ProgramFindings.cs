using Skein.Training.CustomLoops.Review;

namespace Skein.Training.CustomLoops;

/// <summary>The result of a <see cref="ProgramReview"/>.</summary>
internal sealed class ProgramFindings
{
    /// <summary>A message for each reason to refuse the program.</summary>
    public List<string> Mistakes { get; } = [];

    /// <summary>A message for each text file that a resume would spoil.</summary>
    public List<string> LostOutputs { get; } = [];

    /// <summary>The calls of <c>Batches</c> whose batches every rank must get whole, although the program has reductions.</summary>
    public Dictionary<LoopCall, WholeEvaluation> WholeEvaluations { get; set; } = [];

    /// <summary>The layout of the program's epochs, which only a site reads.</summary>
    public EpochLayout Epoch { get; set; } = new();

    /// <inheritdoc cref="ReviewedProgram.ReadsRank"/>
    public bool ReadsRank { get; set; }

    /// <summary>Whether the program iterates over a loader that may shuffle without the loop's seed.</summary>
    public bool HasUnseededOrder { get; set; }

    /// <summary>The calls of <c>Batches</c> over which the program adds up a value, to combine the ranks' sums afterwards.</summary>
    public Dictionary<LoopCall, SumUse> CombinedSums { get; set; } = [];

    /// <summary>The calls of <c>Batches</c> after which the program passes only values of the last batch to <c>Mean</c>.</summary>
    public HashSet<LoopCall> LastBatchMeans { get; set; } = [];

    /// <summary>The calls of <c>Batches</c> of whose batches the program writes the first rows to a file.</summary>
    public Dictionary<LoopCall, WrittenRows> WrittenRows { get; set; } = [];

    /// <summary>A message for each printed sum that covers only one rank.</summary>
    public List<string> Notes { get; } = [];

    /// <summary>The printed variables that a resume would reset, each with the kind of the loop that carries it.</summary>
    public List<(string Name, LoopKind Kind)> PrintedSums { get; } = [];

    /// <summary>A note for each printed index that a resume within its pass would reset.</summary>
    public List<string> PrintedIndices { get; } = [];

    /// <summary>The refusal for a step without a split batch, if the program trains on a loader's whole batches; otherwise null.</summary>
    public string? UnsplitLoader { get; set; }
}
