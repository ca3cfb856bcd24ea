using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// A model cut into chunks of consecutive layers, and this rank's part of it: the layers of its chunks stay, the memory of all
/// others is freed.
/// </summary>
internal sealed class PipelineStage
{
    private readonly int[] chunkStarts;

    // The indices of the parameters of which this stage has no copy.
    private readonly int[] foreignIndices;
    private readonly Dictionary<string, string> fullNames = [];
    private ChunkModule? lastChunk;

    /// <param name="model">What <see cref="ModuleTree.LayersOf"/> knows to take apart.</param>
    /// <param name="layersPerChunk">The number of layers of each chunk.</param>
    /// <param name="stages">The number of stages; chunk c is on stage c modulo it.</param>
    /// <param name="stage">This rank's.</param>
    public PipelineStage(nn.Module model, IReadOnlyList<int> layersPerChunk, int stages, int stage)
    {
        IReadOnlyList<(string Name, nn.Module<Tensor, Tensor> Layer)> layers = ModuleTree.LayersOf(model);
        int[] stageOf = [.. layersPerChunk.SelectMany((count, chunk) => Enumerable.Repeat(chunk % stages, count))];
        int[] localLayers = [.. Enumerable.Range(0, layers.Count).Where(layer => stageOf[layer] == stage)];
        Module = nn.Sequential(localLayers.Select(layer => (Key(layer), layers[layer].Layer)));

        // What the model calls a layer itself, without the list that it may be in.
        string Key(int layer) => layers[layer].Name[(layers[layer].Name.LastIndexOf('.') + 1)..];

        chunkStarts = [0, .. layersPerChunk.Select((_, chunk) => localLayers.Count(layer => layer < layersPerChunk.Take(chunk + 1).Sum()))];

        ILookup<Tensor, (int Layer, string Name)> places = layers
            .SelectMany(static (layer, index) => layer.Layer.named_parameters().Select(entry => (entry.parameter, index, entry.name)))
            .ToLookup(static entry => entry.parameter, static entry => (entry.index, entry.name), ModelParameters.Identity);
        Parameters = [.. model.named_parameters().Select(entry =>
        {
            if (!places.Contains(entry.parameter))
            {
                throw new ArgumentException(
                    $"the parameter '{entry.name}' does not belong to any of the model's layers, so no pipeline stage would own it: the "
                    + "model's forward must just apply its layers in order");
            }

            return new PlacedParameter(entry.name, entry.parameter, entry.parameter.shape,
                [
                    .. places[entry.parameter].GroupBy(place => stageOf[place.Layer])
                        .Select(group => (group.Key, Key(group.First().Layer) + "." + group.First().Name)),
                ]);
        })];
        Buffers = [.. model.named_buffers().Select(entry =>
        {
            bool IsIn(int layer) => layers[layer].Layer.buffers().Contains(entry.buffer, ModelParameters.Identity);
            int layer = Enumerable.Range(0, layers.Count).FirstOrDefault(IsIn, -1);
            // What belongs to no layer stays on every stage.
            return (entry.name, entry.buffer, entry.buffer.shape, layer < 0 ? 0 : stageOf[layer], layer < 0);
        })];
        foreach (PlacedParameter placed in Parameters)
        {
            foreach ((int owner, string name) in placed.Copies.Where(copy => copy.Stage == stage)) fullNames.TryAdd(name, placed.Name);
        }

        foreach ((string name, Tensor buffer) in Module.named_buffers())
        {
            fullNames.TryAdd(name, Buffers.First(entry => ModelParameters.Identity.Equals(entry.Tensor, buffer)).Name);
        }

        int[] idle = [.. Enumerable.Range(0, stages)
            .Where(candidate => !Parameters.Any(parameter => parameter.IsTrained && parameter.Copies.Any(copy => copy.Stage == candidate)))];
        // Without any the model is there to be evaluated.
        if (idle.Length > 0 && idle.Length < stages)
        {
            throw new ArgumentException(
                $"stage {idle[0]} of the pipeline has no trainable parameters: the {layersPerChunk.Count} chunks have "
                + $"{string.Join(", ", layersPerChunk)} layers; use fewer stages, or specify the number of layers in each chunk");
        }

        HashSet<nn.Module> local = [.. ModuleTree.All(Module)];
        MissingWeights.Guard(model, module => !local.Contains(module), static parameter => parameter.numel() == 0, static name =>
            $"the parameter '{name}' is on another pipeline stage: run the model with Trainer.FitAsync, PredictAsync or EvaluateAsync, "
            + "or save strategy.FullState(model) before disposing the strategy, and load that into a new model");
        foreignIndices = [.. Enumerable.Range(0, Parameters.Count).Where(index => Parameters[index].Copies.All(copy => copy.Stage != stage))];
        Free(layers.Select(static entry => entry.Layer).Where((_, layer) => stageOf[layer] != stage));
    }

    /// <summary>This rank's layers.</summary>
    public Sequential Module { get; }

    /// <summary>The model's last chunk as a module; on the last stage.</summary>
    public nn.Module<Tensor, Tensor> LastChunk => lastChunk ??= new ChunkModule(this);

    /// <summary>The whole model's parameters, in its order.</summary>
    public IReadOnlyList<PlacedParameter> Parameters { get; }

    /// <summary>The whole model's buffers, in its order; a tensor has values on its stage.</summary>
    public IReadOnlyList<(string Name, Tensor Tensor, long[] Shape, int Stage, bool IsCommon)> Buffers { get; }

    /// <summary>The name in the whole model of what has that name in <see cref="Module"/>; the same for any other name.</summary>
    public string NameOf(string name) => fullNames.GetValueOrDefault(name, name);

    /// <summary>
    /// Returns the index of a parameter of another stage that has a gradient here, or -1, and discards all such gradients. Such a parameter
    /// is empty, so a penalty on it would be zero.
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

    /// <summary>Runs the layers of one of the model's chunks, which is on this stage.</summary>
    public Tensor Forward(int chunk, Tensor input)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor output = input;
        for (int entry = chunkStarts[chunk]; entry < chunkStarts[chunk + 1]; entry++)
        {
            Tensor next = ((nn.Module<Tensor, Tensor>)Module[entry]).call(output);
            // The graph has what it needs of it.
            if (!ReferenceEquals(output, input) && !ReferenceEquals(output, next)) output.Dispose();
            output = next;
        }

        return ReferenceEquals(output, input) ? output.alias().MoveToOuterDisposeScope() : output.MoveToOuterDisposeScope();
    }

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

/// <summary>A parameter of the whole model.</summary>
/// <param name="Name">In the model.</param>
/// <param name="Parameter">
/// What stands for it here, without values on stages that have no copy; the same under each name of a tied one.
/// </param>
/// <param name="Shape">Of the whole of it.</param>
/// <param name="Copies">
/// The stages that have it, in the order of the layers, and its name there; more than one where layers on several stages share it.
/// </param>
internal sealed record PlacedParameter(string Name, Parameter Parameter, long[] Shape, IReadOnlyList<(int Stage, string Name)> Copies)
{
    /// <summary>True if it requires a gradient now.</summary>
    public bool IsTrained => Parameter.requires_grad;
}
