using Skein.Training.Backends;
using Skein.Training.Checkpointing;
using Skein.Training.Strategies;
using Skein.Training.Strategies.Pipeline;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>
/// Presents the stages as one model: for prediction, for checkpoints, for the gradient norm, and for reading all parameters. A stage runs
/// one or more <em>chunks</em> of consecutive layers. Its <em>inner</em> strategy, such as data or tensor parallelism, sees only those
/// layers. Most members delegate to the inner strategy, and then combine the stages' results.
/// </content>
public sealed partial class PipelineParallel : IModelLayout
{
    // The inputs of this stage's chunks in a forward pass. Null unless ExplainNonFinite is running.
    private List<(int Chunk, Tensor Input)>? capturedInputs;

    /// <summary>Returns the modules that this stage runs, by their names in the full model.</summary>
    IEnumerable<(string Name, nn.Module Module)> IModelLayout.ListLocalModules(nn.Module model)
    {
        string firstLayerName = ModuleTree.LayersOf(model)[0].Name;
        string prefix = firstLayerName[..(firstLayerName.LastIndexOf('.') + 1)];
        return ModuleTree.Named(Stage.Module).Select(entry => (prefix + entry.Name, entry.Module));
    }

    /// <summary>True, because a rank loads only its own stage's weights from a lazily loaded model.</summary>
    protected override bool ReadsDeferredWeights => true;

    // A forward pass needs all stages, whatever the inner strategy does.
    bool IModelLayout.ForwardIsCollective => true;

    bool IModelLayout.OptimizesPieces => Inner.Layout.OptimizesPieces;

    IReadOnlyList<Parameter> IModelLayout.GetOptimizedParameters(bool byName) => Inner.Layout.GetOptimizedParameters(byName);

    IReadOnlyList<ParameterHolder> IModelLayout.Holders(nn.Module model) =>
        [.. Inner.Layout.Holders(Stage.Module).Select(holder => holder.Map(piece => piece with { Name = Stage.NameOf(piece.Name) }))];

    /// <inheritdoc/>
    public override IEnumerable<StateTensor> State(nn.Module model)
    {
        HashSet<string> common = [.. Stage.Buffers.Where(static buffer => buffer.IsCommon).Select(static buffer => buffer.Name)];
        return
        [
            .. Inner.State(Stage.Module).Select(part => part with { Parameter = Stage.NameOf(part.Parameter) }),
            // Buffers that belong to no layer exist on every stage.
            .. base.State(model).Where(part => common.Contains(part.Parameter)),
        ];
    }

    /// <inheritdoc/>
    protected internal override void OnRestored(nn.Module model, IReadOnlySet<string> names) => Inner.OnRestored(Stage.Module, names);

    Objective IModelLayout.LossOf(Objective loss) => Inner.Layout.LossOf(loss);

    bool IModelLayout.RunsModel => true;

    string IModelLayout.StageName => Group.WorldSize > 1 ? $"stage-{Group.Rank}-of-{Group.WorldSize}" : "";

    /// <summary>Runs the pipeline forward; the output is on the last stage, null on the others.</summary>
    Tensor? IModelLayout.Predict(nn.Module<Tensor, Tensor> model, Tensor features)
    {
        ArgumentNullException.ThrowIfNull(features);
        // Shapes may differ from those in training, so a new exchange announces them again.
        var messages = new BoundaryExchange(backend!, chunks, features.device);
        int samples = (int)features.shape[0];
        Tensor? output = null;
        for (int chunk = Group.Rank; chunk < chunks; chunk += Group.WorldSize)
        {
            using Tensor? received = chunk == 0 ? null : messages.Receive(Crossing.Activation, chunk - 1, 0, samples);
            Tensor input = received is null ? features : received.alias();
            capturedInputs?.Add((chunk, input.clone().DetachFromDisposeScope()));
            // The last chunk runs through the inner strategy, which may have to gather a tensor-parallel output.
            output = chunk == chunks - 1 ? Inner.Layout.Predict(Stage.LastChunk, input) : Stage.Forward(chunk, input);
            if (chunk < chunks - 1) messages.Send(Crossing.Activation, chunk, 0, samples, output!);
        }

        messages.Flush();
        CommunicationTime += messages.WaitTime;
        return Group.Rank == (chunks - 1) % Group.WorldSize ? output : null;
    }

    void IModelLayout.ReadMissingAsNaN(bool isAllowed) => Inner.Layout.ReadMissingAsNaN(isAllowed);

    /// <summary>Lets the inner strategy search each stage for the cause of a NaN or infinite loss. Collective.</summary>
    void IModelLayout.ExplainNonFinite(Func<bool> isFinite)
    {
        using DisposeScope scope = NewDisposeScope();
        capturedInputs = [];
        bool isFirst = true;
        InvalidOperationException? localError = null;
        try
        {
            // The first pass runs through all stages, and captures each chunk's input. Later passes rerun only this stage's chunks.
            Inner.Layout.ExplainNonFinite(() =>
            {
                if (!isFirst) return capturedInputs.TrueForAll(HasFiniteOutput);
                isFirst = false;
                return ValueCollectives.AllTrue(Group, isFinite());
            });
        }
        catch (InvalidOperationException error)
        {
            localError = error;
        }
        finally
        {
            foreach ((_, Tensor input) in capturedInputs) input.Dispose();
            capturedInputs = null;
        }

        // If any stage has found the cause, all stages throw its error.
        string[][] errors = Replicas.Exchange(Group, localError is null ? [] : [localError.Message]);
        string? message = errors.SelectMany(static rankErrors => rankErrors).FirstOrDefault();
        if (message is not null) throw new InvalidOperationException(message, localError);

        bool HasFiniteOutput((int Chunk, Tensor Input) entry) => Stage.Forward(entry.Chunk, entry.Input).isfinite().all().ToBoolean();
    }

    double IModelLayout.SquaredGradientNorm(Func<Parameter, double> weight)
    {
        double squares = Inner.Layout.SquaredGradientNorm(parameter => tied.IsCountedElsewhere(parameter) ? 0 : weight(parameter));
        return ValueCollectives.AllReduce(Group, squares, ReduceOperation.Sum);
    }

    Tensor? IModelLayout.EnqueueSquaredGradientNorm(Func<Parameter, double> weight, Device gpu)
    {
        Tensor? squares =
            Inner.Layout.EnqueueSquaredGradientNorm(parameter => tied.IsCountedElsewhere(parameter) ? 0 : weight(parameter), gpu);
        if (squares is not null) TensorBackend.Of(Group, gpu).Run(TensorCall.AllReduce(squares));
        return squares;
    }

    /// <inheritdoc/>
    protected override void BroadcastBuffers() => Inner.SynchronizeBuffers();

    // The rows are in the rank order of a mesh whose axes are data, pipeline and, innermost, tensor.
    /// <inheritdoc/>
    protected override double[][] GatherValues(ReadOnlySpan<double> values)
    {
        var pipeline = new double[Group.WorldSize * values.Length];
        Group.AllGather(values, pipeline.AsSpan());
        // One row for each pair of a data and a tensor coordinate, with the values of that pipeline's stages.
        double[][] rows = Inner.Gather(pipeline);
        int tensorRanks = rows.Length / Inner.WorldSize, length = values.Length;
        var all = new double[rows.Length * Group.WorldSize][];
        for (int row = 0; row < rows.Length; row++)
        {
            (int dataRank, int tensorRank) = Math.DivRem(row, tensorRanks);
            for (int stageIndex = 0; stageIndex < Group.WorldSize; stageIndex++)
            {
                int meshRank = (((dataRank * Group.WorldSize) + stageIndex) * tensorRanks) + tensorRank;
                all[meshRank] = rows[row].AsSpan(stageIndex * length, length).ToArray();
            }
        }

        return all;
    }

    /// <summary>Yields every parameter of the full model on every stage, by broadcasting each from the first stage that has it.</summary>
    IEnumerable<(string Name, Tensor Value)> IModelLayout.Parameters(nn.Module model)
    {
        using IEnumerator<(string Name, Tensor Value)> localParameters = Inner.FullParameters(Stage.Module).GetEnumerator();
        var readAhead = new Dictionary<string, Tensor>();
        ILookup<Tensor, string> names =
            Stage.Parameters.ToLookup(static entry => (Tensor)entry.Parameter, static entry => entry.Name, ModelParameters.Identity);
        var tiedValues = new Dictionary<Tensor, Tensor>(ModelParameters.Identity);
        foreach (PlacedParameter parameter in Stage.Parameters)
        {
            using var noGradient = no_grad();
            (int owner, string name) = parameter.Copies[0];
            if (!tiedValues.Remove(parameter.Parameter, out Tensor? value))
            {
                value = owner == Group.Rank
                    ? CopyLocalParameter(localParameters, name, readAhead)
                    : empty(parameter.Shape, parameter.Parameter.dtype).DetachFromDisposeScope();
                Replicas.Broadcast(Group, [value], owner);
            }

            yield return (parameter.Name, value);
            // A tied parameter appears again under another name, so its value is retained until the last of its names.
            if (names[parameter.Parameter].Last() != parameter.Name) tiedValues.Add(parameter.Parameter, value);
            else value.Dispose();
        }

        // The inner strategy's enumeration may contain collectives, so every rank must run it to its end.
        while (localParameters.MoveNext()) { }
    }

    IEnumerable<(string Name, Tensor Value)> IModelLayout.Buffers(nn.Module model)
    {
        foreach ((string name, Tensor tensor, long[] shape, int owner, _) in Stage.Buffers)
        {
            using var noGradient = no_grad();
            using Tensor value = (owner == Group.Rank ? tensor.clone() : empty(shape, tensor.dtype)).DetachFromDisposeScope();
            Replicas.Broadcast(Group, [value], owner);
            yield return (name, value);
        }
    }

    /// <summary>
    /// Advances the enumerator to a parameter, and returns a CPU copy of it. The full model may order its parameters differently than its
    /// layers do, so the parameters that are passed on the way wait in <c>readAhead</c>.
    /// </summary>
    private static Tensor CopyLocalParameter(
        IEnumerator<(string Name, Tensor Value)> localParameters, string name, Dictionary<string, Tensor> readAhead)
    {
        if (readAhead.Remove(name, out Tensor? buffered)) return buffered;
        while (localParameters.MoveNext())
        {
            (string currentName, Tensor value) = localParameters.Current;
            // The broadcast runs on the CPU, and the device may have no room for a second copy of an embedding.
            using Tensor detached = value.detach();
            Tensor copy = detached.to(CPU, copy: true).DetachFromDisposeScope();
            if (currentName == name) return copy;
            readAhead.Add(currentName, copy);
        }

        throw new InvalidOperationException($"the inner strategy has no parameter '{name}' of this stage");
    }
}
