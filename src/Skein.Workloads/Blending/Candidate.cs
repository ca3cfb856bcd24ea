using System.Text.Json.Nodes;
using Skein.Collectives;
using Skein.Core.Units;
using Skein.Workloads.Scheduling;
using Skein.Workloads.Tables.Streaming;
using Skein.Workloads.Trees;

namespace Skein.Workloads.Blending;

/// <summary>A kind of model that a blend may include, with its settings. Immutable.</summary>
/// <param name="name">Its name in summaries and model folders.</param>
/// <param name="cost">Its share of a time limit, relative to the others'.</param>
internal abstract class Candidate(string name, int cost)
{
    /// <summary>The candidates in the order of fitting. The network is last, because its schedule adapts to the time left.</summary>
    public static IReadOnlyList<Candidate> All { get; } =
    [
        new LinearCandidate(isPlain: false), new LinearCandidate(isPlain: true), new NetworkCandidate(isLinear: true),
        new TreeCandidate(isDeep: false), new TreeCandidate(isDeep: true), new NetworkCandidate(isLinear: false),
    ];

    public string Name => name;

    public int Cost => cost;

    /// <summary>The options of its members' architecture; null if it has none, or if its model has stored none.</summary>
    public virtual JsonObject? Sizes => null;

    /// <exception cref="ArgumentException">There is no such candidate.</exception>
    public static Candidate Named(string name) => All.FirstOrDefault(candidate => candidate.Name == name)
        ?? throw new ArgumentException($"its candidate '{name}' is unknown to this version of Skein");

    /// <summary>Returns the default candidates of a table's blend, in the order of fitting.</summary>
    public static Candidate[] Choose(TablePreprocessor preprocessor) =>
        [.. All.Where(candidate => candidate.Joins(preprocessor) && candidate.WhyNot(preprocessor) is null)];

    /// <summary>Returns whether it is a candidate for such tables at all. Unlike <see cref="WhyNot"/>, that needs no note.</summary>
    public virtual bool Joins(TablePreprocessor preprocessor) => true;

    /// <summary>Returns the reason for leaving it out of a table's blend; null if there is none.</summary>
    public virtual string? WhyNot(TablePreprocessor preprocessor) => null;

    /// <summary>Returns the stored or default <see cref="Sizes"/>, and records them.</summary>
    public virtual JsonObject? ChooseSizes(ResolvedGroup resolved, TablePreprocessor preprocessor) => null;

    public virtual Candidate WithSizes(JsonObject? sizes) => this;

    /// <summary>Returns it with the stored or default settings that <see cref="Fit"/> needs, and records them.</summary>
    /// <exception cref="ArgumentException">A stored value is invalid.</exception>
    public virtual Candidate Resolve(ResolvedGroup resolved, TablePreprocessor preprocessor, FitSize size) => this;

    /// <summary>Returns the most rows that it reads, if one rank fits it to a sample; null if the ranks fit one model together.</summary>
    public virtual int? SampleRows(TablePreprocessor preprocessor) => null;

    /// <summary>Estimates the memory of one of its fits, without the table's rows.</summary>
    public abstract MemoryNeed EstimateMemory(EncodedTable table, MemoryUse use);

    /// <summary>Estimates the most bytes that one of its members takes in an ONNX file.</summary>
    public abstract double EstimateOnnxBytes(EncodedTable table);

    /// <summary>Builds an unfitted model, with any parameters drawn from LibTorch's generator.</summary>
    public abstract nn.Module<Tensor, Tensor> Create(TablePreprocessor preprocessor);

    /// <summary>Gives a new model what an earlier one has learned, whose preprocessing the new one extends.</summary>
    public abstract void Inherit(nn.Module model, TablePreprocessor preprocessor, nn.Module earlier, TablePreprocessor kept);

    /// <summary>Fits a model in place. When the time is up, it keeps the best one so far.</summary>
    public abstract void Fit(nn.Module<Tensor, Tensor> model, MemberFit fit);

    /// <summary>Returns a reason for <see cref="WhyNot"/> if a member's weights could not be passed to other ranks or saved.</summary>
    protected static string? CheckWeights(double bytes) => bytes > ModelSizes.Current.LargestModel
        ? $"its weights would take {Quantity.FormatBytes(bytes)}, and a member's limit is "
            + Quantity.FormatBytes(ModelSizes.Current.LargestModel)
        : null;
}

/// <summary>The fit of one model on one split.</summary>
/// <param name="Preprocessor">Encoded the rows.</param>
/// <param name="Training">The rows to fit.</param>
/// <param name="Validation">The rows that stop the fit, or choose its regularization.</param>
/// <param name="Seed">Seeds its random choices.</param>
/// <param name="Group">The ranks that fit it together; null if this thread fits it alone.</param>
/// <param name="Budget">Its time.</param>
/// <param name="Stopping">Ends the fit early, because its result will be discarded.</param>
internal sealed record MemberFit(
    TablePreprocessor Preprocessor, TreeRows Training, TreeRows Validation, long Seed, ProcessGroup? Group, TimeBudget Budget,
    CancellationToken Stopping)
{
    /// <summary>Whether the model has inherited from an earlier one.</summary>
    public bool IsContinued { get; init; }

    /// <inheritdoc cref="BlendSplits.IsLarge"/>
    public bool IsLarge { get; init; }

    /// <summary>Returns the share of the time that has passed on any rank; 1 or more if the fit must end. Collective.</summary>
    public double TimeUsed()
    {
        Span<double> used = [Stopping.IsCancellationRequested ? 1 : Budget.Used];
        Group?.AllReduce(used, ReduceOperation.Max);
        return used[0];
    }
}
