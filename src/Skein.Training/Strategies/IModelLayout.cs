using Skein.Training.Checkpointing;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// The way in which an attached model lies on the ranks, and is run there. A strategy whose ranks divide the model says it; with any other,
/// each rank has the whole model.
/// </summary>
internal interface IModelLayout
{
    /// <summary>
    /// True if the optimizer updates pieces of parameters, which have the gradients once a step is agreed on; else it updates a parameter
    /// for each one that is trained, in their order.
    /// </summary>
    bool OptimizesPieces { get; }

    /// <summary>
    /// True if a forward pass needs all ranks of <see cref="Strategy.WorldSize"/>: one that has no samples in an evaluation then takes part
    /// with one that does not count.
    /// </summary>
    bool ForwardIsCollective { get; }

    /// <summary>True if <see cref="Predict"/> is more than a call of the model, so that a loss cannot make it.</summary>
    bool RunsModel => false;

    /// <summary>Tells ranks apart that run other layers, and so draw other random numbers; empty where all run the same.</summary>
    string StageName => "";

    /// <summary>Returns what an optimizer updates in place of the trained parameters, with the values that the model has.</summary>
    /// <param name="byName">Whether each is to belong to one of the model's parameters, from now on.</param>
    IReadOnlyList<Parameter> GetOptimizedParameters(bool byName = false);

    /// <summary>
    /// Returns what holds this rank's values of the attached model's parameters, trained or frozen: how the model, and an optimizer's state
    /// with it, lies on the ranks.
    /// </summary>
    IReadOnlyList<ParameterHolder> Holders(nn.Module model);

    /// <summary>The whole model's parameters, as <see cref="Strategy.FullParameters"/> has them.</summary>
    IEnumerable<(string Name, Tensor Value)> Parameters(nn.Module model);

    /// <summary>The whole model's buffers that are part of its state. Collective.</summary>
    IEnumerable<(string Name, Tensor Value)> Buffers(nn.Module model) => model.named_buffers();

    /// <summary>The squared norm of the gradient over all ranks, each parameter's part times its weight. Collective.</summary>
    double SquaredGradientNorm(Func<Parameter, double> weight);

    /// <summary>The same through NCCL, as a float64 scalar for which the host has not waited; null if the layout cannot do so.</summary>
    Tensor? EnqueueSquaredGradientNorm(Func<Parameter, double> weight, Device gpu) => null;

    /// <summary>
    /// Told that this rank has made a step's backward passes, while others that divide the model with it may be at theirs: gradients that
    /// are complete can be on their way meanwhile.
    /// </summary>
    void SendGradients() { }

    /// <summary>Told of a custom loop's optimizer before its first pass, so as to follow its <c>zero_grad</c>. Collective.</summary>
    void WatchOptimizer(optim.Optimizer optimizer) { }

    /// <summary>Told that a custom loop's backward passes have ended, before anything reads the parameters' gradients.</summary>
    void BeginCustomStep() { }

    /// <summary>
    /// Puts modules of its own into the model, if there are any. <see cref="Strategy.Attach(nn.Module)"/> does it too; a strategy around
    /// this one calls it earlier, to change these modules.
    /// </summary>
    void ReplaceModules(nn.Module model) { }

    /// <summary>
    /// Returns what computes the loss of the model's outputs once it is attached: where ranks hold parts of the outputs, another function
    /// with the same value.
    /// </summary>
    Objective LossOf(Objective loss) => loss;

    /// <summary>Runs the attached model; null where another rank has the output.</summary>
    Tensor? Predict(nn.Module<Tensor, Tensor> model, Tensor features) => model.call(features);

    /// <summary>
    /// Told when a trainer's passes begin and end. In between, parameters without values read as NaN instead of throwing on one rank, for
    /// <see cref="ExplainNonFinite"/> to find them on all.
    /// </summary>
    void ReadMissingAsNaN(bool isAllowed) { }

    /// <summary>
    /// Told that the loss on which the ranks have agreed is not finite. Collective: every rank makes the same passes, without a graph.
    /// </summary>
    /// <param name="isFinite">Runs the model and the loss on some samples of this rank, and tells whether the loss is finite.</param>
    /// <exception cref="InvalidOperationException">The strategy knows why, and that it is no divergence.</exception>
    void ExplainNonFinite(Func<bool> isFinite) { }

    /// <summary>Enumerates the model and its submodules by name, as far as this rank runs them.</summary>
    IEnumerable<(string Name, nn.Module Module)> ListLocalModules(nn.Module model) => ModuleTree.Named(model).Prepend(("", model));
}
