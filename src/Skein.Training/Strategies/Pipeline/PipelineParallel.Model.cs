using Skein.Training.Checkpointing;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>The model whose layers are on several stages: how it is run, what a stage has of it, and how the whole of it comes
/// together.</content>
public sealed partial class PipelineParallel : IModelLayout
{
    // What the chunks here were given in a pass, while somebody asks.
    private List<(int Chunk, Tensor Input)>? capturedInputs;

    /// <summary>Returns the modules that this stage runs, by their names in the whole model.</summary>
    IEnumerable<(string Name, nn.Module Module)> IModelLayout.ListLocalModules(nn.Module model)
    {
        string first = ModuleTree.LayersOf(model)[0].Name, list = first[..(first.LastIndexOf('.') + 1)];
        return ModuleTree.Named(Stage.Module).Select(entry => (list + entry.Name, entry.Module));
    }

    /// <summary>True: only this rank's stage is read.</summary>
    protected override bool ReadsDeferredWeights => true;

    // Stages need each other, whatever the inner strategy does.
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
            // What belongs to no layer is on every stage.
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
        // Shapes may be others than in training, so that they are agreed on anew.
        var messages = new BoundaryExchange(backend!, chunks, features.device);
        int samples = (int)features.shape[0];
        Tensor? output = null;
        for (int chunk = Group.Rank; chunk < chunks; chunk += Group.WorldSize)
        {
            using Tensor? received = chunk == 0 ? null : messages.Receive(Crossing.Activation, chunk - 1, 0, samples);
            Tensor input = received is null ? features : received.alias();
            capturedInputs?.Add((chunk, input.clone().DetachFromDisposeScope()));
            // The inner strategy may have more to do for the output that counts.
            output = chunk == chunks - 1 ? Inner.Layout.Predict(Stage.LastChunk, input) : Stage.Forward(chunk, input);
            if (chunk < chunks - 1) messages.Send(Crossing.Activation, chunk, 0, samples, output!);
        }

        messages.Flush();
        CommunicationTime += messages.WaitTime;
        return Group.Rank == (chunks - 1) % Group.WorldSize ? output : null;
    }

    void IModelLayout.ReadMissingAsNaN(bool isAllowed) => Inner.Layout.ReadMissingAsNaN(isAllowed);

    void IModelLayout.ExplainNonFinite(Func<bool> isFinite)
    {
        using DisposeScope scope = NewDisposeScope();
        capturedInputs = [];
        bool isFirst = true;
        InvalidOperationException? localError = null;
        try
        {
            // One pass through all stages tells each what it is given; after that each looks for itself.
            Inner.Layout.ExplainNonFinite(() =>
            {
                if (!isFirst) return capturedInputs.TrueForAll(entry => Stage.Forward(entry.Chunk, entry.Input).isfinite().all().ToBoolean());
                isFirst = false;
                return Agreement.All(Group, isFinite());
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

        // An error that one stage finds is one of all.
        string[][] errors = Replicas.Exchange(Group, localError is null ? [] : [localError.Message]);
        if (errors.SelectMany(static rankErrors => rankErrors).FirstOrDefault() is { } message) throw new InvalidOperationException(message, localError);
    }

    double IModelLayout.SquaredGradientNorm(Func<Parameter, double> weight)
    {
        Span<double> squares = [Inner.Layout.SquaredGradientNorm(parameter => tied.IsCountedElsewhere(parameter) ? 0 : weight(parameter))];
        Group.AllReduce(squares);
        return squares[0];
    }

    Tensor? IModelLayout.EnqueueSquaredGradientNorm(Func<Parameter, double> weight, Device gpu)
    {
        Tensor? squares = Inner.Layout.EnqueueSquaredGradientNorm(parameter => tied.IsCountedElsewhere(parameter) ? 0 : weight(parameter), gpu);
        if (squares is not null) TensorBackend.Of(Group, gpu).Run(TensorCall.AllReduce(squares));
        return squares;
    }

    /// <inheritdoc/>
    protected override void BroadcastBuffers() => Inner.SynchronizeBuffers();

    // In the order of a mesh whose dimensions are data, pipeline and, innermost, tensor.
    /// <inheritdoc/>
    protected override double[][] GatherValues(ReadOnlySpan<double> values)
    {
        var pipeline = new double[Group.WorldSize * values.Length];
        Group.AllGather(values, pipeline.AsSpan());
        // One row for each pair of a data and a tensor coordinate, with the values of that pipeline's stages.
        double[][] rows = Inner.Gather(pipeline);
        int tensors = rows.Length / Inner.WorldSize, length = values.Length;
        var all = new double[rows.Length * Group.WorldSize][];
        for (int row = 0; row < rows.Length; row++)
        {
            (int data, int part) = Math.DivRem(row, tensors);
            for (int stageIndex = 0; stageIndex < Group.WorldSize; stageIndex++)
            {
                all[(((data * Group.WorldSize) + stageIndex) * tensors) + part] = rows[row].AsSpan(stageIndex * length, length).ToArray();
            }
        }

        return all;
    }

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
            if (names[parameter.Parameter].Last() != parameter.Name) tiedValues.Add(parameter.Parameter, value);
            else value.Dispose();
        }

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

    // The model's own order may be another one than that of its layers: what comes too early is kept.
    private static Tensor CopyLocalParameter(IEnumerator<(string Name, Tensor Value)> localParameters, string name, Dictionary<string, Tensor> readAhead)
    {
        if (readAhead.Remove(name, out Tensor? buffered)) return buffered;
        while (localParameters.MoveNext())
        {
            (string currentName, Tensor value) = localParameters.Current;
            // On the host, where it is broadcast: the device may have no room for a second embedding.
            using Tensor detached = value.detach();
            Tensor copy = detached.to(CPU, copy: true).DetachFromDisposeScope();
            if (currentName == name) return copy;
            readAhead.Add(currentName, copy);
        }

        throw new InvalidOperationException($"the inner strategy has no parameter '{name}' of this stage");
    }
}
