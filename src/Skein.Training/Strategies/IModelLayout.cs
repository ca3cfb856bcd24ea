using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies;

/// <summary>
/// Describes how a model is distributed over the ranks, and how to run it there. Strategies that shard the model (ZeRO, tensor and pipeline
/// parallelism) implement it. With any other strategy, each rank holds a full replica.
/// </summary>
internal interface IModelLayout
{
    /// <summary>
    /// Whether the optimizer updates flat shards, which get their gradients only when the step has reduced them. If false, it updates one
    /// tensor for each trained parameter, in the model's order.
    /// </summary>
    bool OptimizesPieces { get; }

    /// <summary>
    /// Whether a forward pass needs all data-parallel ranks. A rank without samples in an evaluation must then run a dummy sample.
    /// </summary>
    bool ForwardIsCollective { get; }

    /// <summary>
    /// Whether the model can be run only through <see cref="Predict"/>, as in a pipeline, so that a loss function cannot call it.
    /// </summary>
    bool RunsModel => false;

    /// <summary>The name of this rank's pipeline stage, which has its own random numbers; empty if all ranks run the same layers.</summary>
    string StageName => "";

    /// <summary>
    /// Returns the tensors that this rank's optimizer updates, such as shards or master weights, with the model's current values.
    /// </summary>
    /// <param name="byName">Whether to split shards from now on, so that each tensor belongs to one model parameter.</param>
    IReadOnlyList<Parameter> GetOptimizedParameters(bool byName = false);

    /// <summary>
    /// Returns the tensors that hold this rank's parts of the trained and frozen parameters, with the positions of those parts in the full
    /// model. The optimizer's state has the same layout.
    /// </summary>
    IReadOnlyList<ParameterHolder> Holders(nn.Module model);

    /// <summary>Enumerates the full model's parameters, for <see cref="Strategy.FullParameters"/>.</summary>
    IEnumerable<(string Name, Tensor Value)> Parameters(nn.Module model);

    /// <summary>Enumerates the full model's persistent buffers. Collective.</summary>
    IEnumerable<(string Name, Tensor Value)> Buffers(nn.Module model) => model.named_buffers();

    /// <summary>Returns the squared norm of the full gradient, with each parameter's term multiplied by its weight. Collective.</summary>
    double SquaredGradientNorm(Func<Parameter, double> weight);

    /// <summary>
    /// Enqueues <see cref="SquaredGradientNorm"/> through NCCL, and returns a float64 scalar without waiting for it; null if the layout
    /// cannot do so.
    /// </summary>
    Tensor? EnqueueSquaredGradientNorm(Func<Parameter, double> weight, Device gpu) => null;

    /// <summary>
    /// Called when this rank has finished a step's backward passes, while other pipeline stages may still be running theirs. The layout can
    /// start to reduce its complete gradients meanwhile.
    /// </summary>
    void SendGradients() { }

    /// <summary>
    /// Registers a custom loop's optimizer before its first pass, so that the layout notices its <c>zero_grad</c>. Collective.
    /// </summary>
    void WatchOptimizer(optim.Optimizer optimizer) { }

    /// <summary>Called when a custom loop's backward passes have ended, before anything reads the parameters' gradients.</summary>
    void BeginCustomStep() { }

    /// <summary>
    /// Replaces modules with their parallel versions, if the layout has any. <see cref="Strategy.Attach(nn.Module)"/> does so too, but an
    /// outer strategy calls this earlier, to wrap the new modules.
    /// </summary>
    void ReplaceModules(nn.Module model) { }

    /// <summary>
    /// Returns the loss function to use with the attached model. If the ranks hold only parts of the outputs, it is a parallel version of
    /// <paramref name="loss"/> with the same value.
    /// </summary>
    Objective LossOf(Objective loss) => loss;

    /// <summary>Runs the attached model; returns null if another rank has the output.</summary>
    Tensor? Predict(nn.Module<Tensor, Tensor> model, Tensor features) => model.call(features);

    /// <summary>
    /// Called with true before a trainer's passes, and with false after them. In between, resharded parameters read as NaN instead of
    /// throwing on one rank, so that all ranks can find them together in <see cref="ExplainNonFinite"/>.
    /// </summary>
    void ReadMissingAsNaN(bool isAllowed) { }

    /// <summary>
    /// Called when the all-reduced loss is not finite, to look for a cause in the layout. Collective: every rank runs the same forward
    /// passes, without a graph.
    /// </summary>
    /// <param name="isFinite">Runs the model and the loss on some samples of this rank, and returns whether the loss is finite.</param>
    /// <exception cref="InvalidOperationException">The cause is a misuse of the layout, not a divergence.</exception>
    void ExplainNonFinite(Func<bool> isFinite) { }

    /// <summary>Enumerates the model and its submodules by name, as far as this rank runs them.</summary>
    IEnumerable<(string Name, nn.Module Module)> ListLocalModules(nn.Module model) => ModuleTree.Named(model).Prepend(("", model));
}
