using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Pipeline;

/// <summary>
/// This rank's part of a pipelined model, like PyTorch's <c>PipelineStage</c>. The model is split into chunks of consecutive layers. The
/// stage keeps the layers of its own chunks, frees the memory of all other layers, and records which stages hold each parameter and buffer.
/// </summary>
internal sealed class PipelineStage
{
    private readonly IReadOnlyList<(string Name, nn.Module<Tensor, Tensor> Layer)> layers;
    private readonly int[] stageOfLayer;

    // For each chunk of the model, the index in Module of its first layer, and one more entry for the end. Other stages' chunks are empty
    // ranges.
    private readonly int[] chunkStarts;

    // The indices of the parameters of which this stage has no copy.
    private readonly int[] foreignIndices;

    // Maps the names of parameters and buffers in Module to their names in the full model.
    private readonly Dictionary<string, string> fullNames = [];
    private ChunkModule? lastChunk;

    /// <param name="model">The full model, which <see cref="ModuleTree.LayersOf"/> can split into layers.</param>
    /// <param name="layersPerChunk">The number of layers of each chunk.</param>
    /// <param name="stages">The number of stages. Chunk c runs on stage c modulo this number.</param>
    /// <param name="stage">This rank's stage.</param>
    public PipelineStage(nn.Module model, IReadOnlyList<int> layersPerChunk, int stages, int stage)
    {
        layers = ModuleTree.LayersOf(model);
        stageOfLayer = [.. layersPerChunk.SelectMany((count, chunk) => Enumerable.Repeat(chunk % stages, count))];
        int[] localLayers = [.. Enumerable.Range(0, layers.Count).Where(layer => stageOfLayer[layer] == stage)];
        Module = nn.Sequential(localLayers.Select(layer => (ShortNameOf(layer), layers[layer].Layer)));
        IEnumerable<int> chunkEnds = layersPerChunk.Select((_, chunk) => layersPerChunk.Take(chunk + 1).Sum());
        chunkStarts = [0, .. chunkEnds.Select(end => localLayers.Count(layer => layer < end))];

        Parameters = PlaceParameters(model);
        Buffers = [.. model.named_buffers().Select(entry => PlaceBuffer(entry.name, entry.buffer))];
        foreignIndices = [.. Enumerable.Range(0, Parameters.Count).Where(index => !Parameters[index].IsOn(stage))];
        RecordFullNames(stage);
        CheckEveryStageTrains(layersPerChunk, stages);

        HashSet<nn.Module> local = [.. ModuleTree.All(Module)];
        MissingWeights.Guard(model, module => !local.Contains(module), static parameter => parameter.numel() == 0, static name =>
            $"the parameter '{name}' is on another pipeline stage: run the model with Trainer.FitAsync, PredictAsync or EvaluateAsync, "
            + "or save strategy.FullState(model) before disposing the strategy, and load that into a new model");
        Free(layers.Select(static entry => entry.Layer).Where((_, layer) => stageOfLayer[layer] != stage));
    }

    /// <summary>This rank's layers.</summary>
    public Sequential Module { get; }

    /// <summary>The model's last chunk as a module. Valid only on the last stage.</summary>
    public nn.Module<Tensor, Tensor> LastChunk => lastChunk ??= new ChunkModule(this);

    /// <summary>The full model's parameters, in the model's order.</summary>
    public IReadOnlyList<PlacedParameter> Parameters { get; }

    /// <summary>
    /// The full model's buffers, in the model's order. A buffer has values only on its stage, unless it is common to all stages because it
    /// belongs to no layer.
    /// </summary>
    public IReadOnlyList<(string Name, Tensor Tensor, long[] Shape, int Stage, bool IsCommon)> Buffers { get; }

    /// <summary>Translates a name in <see cref="Module"/> to the name in the full model. Returns any other name unchanged.</summary>
    public string NameOf(string name) => fullNames.GetValueOrDefault(name, name);

    /// <summary>
    /// Discards the gradients of other stages' parameters, and returns the index of the first parameter that had one, or -1. Such a
    /// parameter is empty on this stage, so a loss that penalizes it would silently add zero.
    /// </summary>
    public int ClearForeignGradients()
    {
        int first = -1;
        foreach (int index in foreignIndices)
        {
            using Tensor? gradient = Parameters[index].Parameter.grad;
            if (gradient is null) continue;
            Parameters[index].Parameter.grad = null;
            if (first < 0) first = index;
        }

        return first;
    }

    /// <summary>Runs the layers of a chunk. The chunk must be on this stage, and is numbered within the full model.</summary>
    public Tensor Forward(int chunk, Tensor input)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor output = input;
        for (int entry = chunkStarts[chunk]; entry < chunkStarts[chunk + 1]; entry++)
        {
            Tensor next = ((nn.Module<Tensor, Tensor>)Module[entry]).call(output);
            // The autograd graph has its own references to the intermediate outputs that it needs.
            if (!ReferenceEquals(output, input) && !ReferenceEquals(output, next)) output.Dispose();
            output = next;
        }

        return ReferenceEquals(output, input) ? output.alias().MoveToOuterDisposeScope() : output.MoveToOuterDisposeScope();
    }

    /// <summary>Returns a layer's name without the prefix of its container, such as <c>3</c> for <c>blocks.3</c>.</summary>
    private string ShortNameOf(int layer) => layers[layer].Name[(layers[layer].Name.LastIndexOf('.') + 1)..];

    private PlacedParameter[] PlaceParameters(nn.Module model)
    {
        // A tied parameter is used by several layers, possibly on several stages.
        ILookup<Tensor, (int Layer, string Name)> uses = layers
            .SelectMany(static (layer, index) => layer.Layer.named_parameters().Select(entry => (entry.parameter, index, entry.name)))
            .ToLookup(static entry => entry.parameter, static entry => (entry.index, entry.name), ModelParameters.Identity);
        return [.. model.named_parameters().Select(entry =>
        {
            if (!uses.Contains(entry.parameter))
            {
                throw new ArgumentException(
                    $"the parameter '{entry.name}' does not belong to any of the model's layers, so no pipeline stage would own it: the "
                    + "model's forward must just apply its layers in order");
            }

            IEnumerable<(int Stage, string Name)> copies = uses[entry.parameter]
                .DistinctBy(use => stageOfLayer[use.Layer])
                .Select(use => (stageOfLayer[use.Layer], $"{ShortNameOf(use.Layer)}.{use.Name}"));
            return new PlacedParameter(entry.name, entry.parameter, entry.parameter.shape, [.. copies]);
        })];
    }

    private (string Name, Tensor Tensor, long[] Shape, int Stage, bool IsCommon) PlaceBuffer(string name, Tensor buffer)
    {
        int layer = Enumerable.Range(0, layers.Count)
            .FirstOrDefault(index => layers[index].Layer.buffers().Contains(buffer, ModelParameters.Identity), -1);
        bool isCommon = layer < 0;
        return (name, buffer, buffer.shape, isCommon ? 0 : stageOfLayer[layer], isCommon);
    }

    private void RecordFullNames(int stage)
    {
        foreach (PlacedParameter placed in Parameters)
        {
            foreach ((_, string name) in placed.Copies.Where(copy => copy.Stage == stage)) fullNames.TryAdd(name, placed.Name);
        }

        foreach ((string name, Tensor buffer) in Module.named_buffers())
        {
            fullNames.TryAdd(name, Buffers.First(entry => ModelParameters.Identity.Equals(entry.Tensor, buffer)).Name);
        }
    }

    private void CheckEveryStageTrains(IReadOnlyList<int> layersPerChunk, int stages)
    {
        int[] idle = [.. Enumerable.Range(0, stages).Where(stage => !Parameters.Any(placed => placed.IsTrained && placed.IsOn(stage)))];
        // A model without any trainable parameter is allowed, for evaluation.
        if (idle.Length > 0 && idle.Length < stages)
        {
            throw new ArgumentException(
                $"stage {idle[0]} of the pipeline has no trainable parameters: the {layersPerChunk.Count} chunks have "
                + $"{string.Join(", ", layersPerChunk)} layers; use fewer stages, or specify the number of layers in each chunk");
        }
    }

    /// <summary>Empties the parameters and buffers of other stages' layers, except those that this stage shares.</summary>
    private void Free(IEnumerable<nn.Module> foreignLayers)
    {
        using var noGradient = no_grad();
        var retained = new HashSet<Tensor>(Module.parameters().Concat(Module.buffers()), ModelParameters.Identity);
        foreach (nn.Module layer in foreignLayers)
        {
            foreach (Tensor tensor in layer.parameters().Cast<Tensor>().Concat(layer.buffers()))
            {
                if (!retained.Add(tensor)) continue;
                using DisposeScope scope = NewDisposeScope();
                DeferredWeights.Forget(tensor);
                tensor.set_(empty(0, tensor.dtype, tensor.device));
                tensor.grad = null;
            }
        }
    }

    private sealed class ChunkModule(PipelineStage stage) : nn.Module<Tensor, Tensor>(nameof(ChunkModule))
    {
        public override Tensor forward(Tensor input) => stage.Forward(stage.chunkStarts.Length - 2, input);
    }
}

/// <summary>A parameter of a pipelined model, with the stages that hold it.</summary>
/// <param name="Name">The parameter's name in the full model.</param>
/// <param name="Parameter">
/// This rank's parameter object, which is empty if this stage has no copy. All names of a tied parameter have the same object.
/// </param>
/// <param name="Shape">The parameter's full shape.</param>
/// <param name="Copies">
/// Each stage that holds the parameter, in the order of the layers, with the parameter's name there. Only a tied parameter has several
/// copies.
/// </param>
internal sealed record PlacedParameter(string Name, Parameter Parameter, long[] Shape, IReadOnlyList<(int Stage, string Name)> Copies)
{
    /// <summary>Whether the parameter currently requires a gradient.</summary>
    public bool IsTrained => Parameter.requires_grad;

    public bool IsOn(int stage) => Copies.Any(copy => copy.Stage == stage);
}
