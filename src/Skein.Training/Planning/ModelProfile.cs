using System.Text.Json.Serialization;
using Skein.Training.Backends;
using Skein.Training.Optimizers;

namespace Skein.Training.Planning;

/// <summary>A parameter of a layer.</summary>
/// <param name="Id">The same for layers that share it.</param>
/// <param name="Elements">Of the whole of it.</param>
/// <param name="IsDivided">Whether tensor-parallel ranks divide it.</param>
/// <param name="Matrix">Its shape, if Muon would orthogonalize it.</param>
internal readonly record struct ParameterProfile(int Id, long Elements, bool IsDivided, MatrixShape? Matrix = null);

/// <summary>A collective that tensor-parallel ranks need in a layer.</summary>
/// <param name="Kind">All-reduce or all-gather.</param>
/// <param name="BytesPerSample">Of the whole buffer.</param>
/// <param name="InBackward">Whether it belongs to the backward pass.</param>
internal readonly record struct TensorCollective(CollectiveKind Kind, double BytesPerSample, bool InBackward);

/// <summary>A module whose length tensor-parallel ranks have to share.</summary>
/// <param name="Module">Its name.</param>
/// <param name="Length">Heads, outputs, inputs or rows.</param>
/// <param name="What">Which of these.</param>
/// <param name="Equally">Whether all need the same.</param>
internal readonly record struct TensorLimit(string Module, long Length, string What, bool Equally);

/// <summary>
/// The costs of one layer, or of the loss, to one process. Times are of the threads that a worker has; what is not given is 0.
/// </summary>
internal sealed record LayerProfile
{
    /// <summary>The layer's name in the model.</summary>
    public required string Name { get; init; }

    /// <summary>The layer's parameters.</summary>
    public IReadOnlyList<ParameterProfile> Parameters { get; init; } = [];

    /// <summary>The bytes of LoRA's frozen weights, which are not among the <see cref="Parameters"/>. Only ZeRO 3 sends them.</summary>
    public double FrozenBytes { get; init; }

    /// <summary>Seconds of the forward pass.</summary>
    public LinearCost Forward { get; init; }

    /// <summary>Seconds of the backward pass.</summary>
    public LinearCost Backward { get; init; }

    /// <summary>The bytes that a forward pass leaves for the backward pass, the output included.</summary>
    public LinearCost Saved { get; init; }

    /// <summary>The most bytes in use during the forward pass, above those before it.</summary>
    public LinearCost ForwardPeak { get; init; }

    /// <summary>The most bytes in use during the backward pass, above those before it; with fresh gradients of the parameters.</summary>
    public LinearCost BackwardPeak { get; init; }

    /// <summary>The bytes in use after the backward pass less those before it; with fresh gradients of the parameters.</summary>
    public LinearCost BackwardChange { get; init; }

    /// <summary>The bytes of the layer's output for each sample.</summary>
    public double OutputBytes { get; init; }

    /// <summary>The cost by which pipelines are balanced (<see cref="PipelineBalance.Estimated"/>).</summary>
    public double BalanceCost { get; init; }

    /// <summary>The part of the time that tensor-parallel ranks divide, from 0 to 1.</summary>
    public double DividedTime { get; init; }

    /// <summary>The part of the bytes that they divide, from 0 to 1.</summary>
    public double DividedBytes { get; init; }

    /// <summary>The collectives of tensor-parallel ranks in this layer.</summary>
    public IReadOnlyList<TensorCollective> Collectives { get; init; } = [];
}

/// <summary>
/// A model's per-layer time and memory costs on one machine, measured by <see cref="ModelProfiler"/> and used by the planner. Immutable.
/// </summary>
internal sealed record ModelProfile
{
    /// <summary>The layers in the order of the forward pass; one only for a model that cannot be taken apart.</summary>
    [JsonInclude]
    internal IReadOnlyList<LayerProfile> Layers { get; init; } = [];

    /// <summary>The loss, from the last layer's output.</summary>
    [JsonInclude]
    internal LayerProfile Loss { get; init; } = new() { Name = "loss" };

    /// <summary>True when a pipeline can cut the model between its layers.</summary>
    [JsonInclude]
    internal bool IsLayered { get; init; }

    /// <summary>
    /// Whether the planner may choose plans in which no worker holds the whole model (pipeline or tensor parallelism, or ZeRO stage 3). Set
    /// it to false if evaluation needs the whole model on one worker. Default true.
    /// </summary>
    public bool MayBeDivided { get; init; } = true;

    /// <summary>Whether each rank computes on a GPU of its own, so that neither other ranks nor the network take its time.</summary>
    public bool IsOnGpu { get; init; }

    /// <summary>The lengths that tensor-parallel ranks have to share; null: there is no plan for them.</summary>
    [JsonInclude]
    internal IReadOnlyList<TensorLimit>? TensorLimits { get; init; }

    /// <summary>The seconds of the optimizer for one element of the parameters, without Muon's orthogonalization.</summary>
    [JsonInclude]
    internal double OptimizerSeconds { get; init; }

    /// <summary>The seconds of Muon's orthogonalization for a <see cref="MatrixShape.Cost"/> of 1; 0 for another optimizer.</summary>
    [JsonInclude]
    internal double OrthogonalizationSeconds { get; init; }

    /// <summary>The bytes that the optimizer keeps for one element.</summary>
    [JsonInclude]
    internal double OptimizerBytes { get; init; }

    /// <summary>The seconds of copying one byte from one tensor to another.</summary>
    [JsonInclude]
    internal double CopySeconds { get; init; }

    /// <summary>
    /// The most that the resident size grows by in forward and backward passes over the whole model, one after the other, gradients
    /// included.
    /// </summary>
    [JsonInclude]
    internal LinearCost TrainingPeak { get; init; }

    /// <summary>The most that the resident size grows by in an evaluation's forward passes.</summary>
    [JsonInclude]
    internal LinearCost EvaluationPeak { get; init; }

    /// <summary>The resident size of a worker without its model: the runtime, LibTorch, the data.</summary>
    [JsonInclude]
    internal double BaseBytes { get; init; }

    /// <summary>The largest resident size until data and model were there.</summary>
    [JsonInclude]
    internal double LoadPeakBytes { get; init; }

    /// <summary>The number of threads of the process that measured.</summary>
    [JsonInclude]
    internal int Threads { get; init; }

    /// <summary>The number of the host's cores.</summary>
    [JsonInclude]
    internal int Cores { get; init; }

    /// <summary>The number of parameters.</summary>
    [JsonIgnore]
    public long ParameterCount => Elements(Layers);

    /// <summary>Returns the times and parameters of a transformer that has so many more copies of this one's first block.</summary>
    internal ModelProfile AddBlocks(int count)
    {
        if (count == 0) return this;
        int ids = Layers.Sum(static layer => layer.Parameters.Count);
        IEnumerable<LayerProfile> copies = Enumerable.Range(1, count).Select(copy =>
            Layers[1] with { Parameters = [.. Layers[1].Parameters.Select(one => one with { Id = one.Id + (copy * ids) })] });
        return this with { Layers = [Layers[0], .. copies, .. Layers.Skip(1)] };
    }

    internal static long Elements(IEnumerable<LayerProfile> layers, int tensor = 1) =>
        layers.SelectMany(static layer => layer.Parameters).DistinctBy(static parameter => parameter.Id)
            .Sum(parameter => Part(parameter, tensor));

    internal static long Part(ParameterProfile parameter, int tensor) =>
        parameter.IsDivided ? (parameter.Elements + tensor - 1) / tensor : parameter.Elements;
}
