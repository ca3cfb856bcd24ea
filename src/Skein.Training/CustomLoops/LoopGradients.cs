using Skein.Training.Loop;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Clears the gradients of a <see cref="DistributedLoop"/>'s models after a step, in place of the program's <c>zero_grad</c>.
/// </summary>
/// <remarks>
/// A loss may also give gradients to an optimizer that its <c>Step</c> does not name. A GAN's discriminator must lose those that the
/// generator's loss gives it, but a decoder needs those of the loss that it shares with its encoder. Only the program's next call tells
/// the two cases apart. Such gradients are therefore <em>set aside</em>, and return if that optimizer steps without a loss of its own.
/// </remarks>
internal sealed class LoopGradients(LoopJob job)
{
    // Enough for a GAN whose generator steps only now and then.
    private const int InspectedSteps = 32;

    private readonly List<(LoopOptimizer Optimizer, Parameter Parameter, Tensor Gradient)> setAside = [];

    // The optimizers that have stepped in this process, and those whose gradients were discarded.
    private readonly HashSet<LoopOptimizer> stepped = [];
    private readonly HashSet<LoopOptimizer> discarded = [];

    // The optimizers that got gradients in this iteration's previous step of all optimizers.
    private HashSet<LoopOptimizer> earlierOptimizers = [];

    public static bool HasAny(LoopOptimizer optimizer) => optimizer.Parameters.Any(LoopModel.HasGradient);

    public void BeginIteration() => earlierOptimizers.Clear();

    /// <summary>
    /// Called after a step of all optimizers, before their gradients are cleared. Refuses two losses of one iteration that reach first
    /// some optimizers, and then those and others. So do a GAN's, whose generator's loss must not train the discriminator.
    /// </summary>
    public void RefuseIfAdversarial()
    {
        if (job.Generation.Steps > InspectedSteps || job.Generation.Strategy.ShardsParameters) return;
        HashSet<LoopOptimizer> reached = [.. job.Models.Optimizers.Where(HasAny)];
        bool isNested = reached.IsProperSupersetOf(earlierOptimizers) || reached.IsProperSubsetOf(earlierOptimizers);
        if (isNested && reached.Count > 0 && earlierOptimizers.Count > 0)
        {
            job.Fail(StopExit.Refuse(
                "a Step without an optimizer steps all of them, so one model trains on two losses of an iteration, which is wrong for a "
                + "GAN: keep each loss's own backward() and step(), or name its optimizer, as in "
                + "loop.Step(generatorLoss, optimizer: generatorOptimizer)"));
        }

        earlierOptimizers = reached;
    }

    /// <summary>Like <c>zero_grad(set_to_none=True)</c> for all parameters except those of the given optimizers.</summary>
    public void Clear(LoopOptimizer[] except)
    {
        foreach (LoopModel model in job.Models.All)
        {
            foreach (Parameter parameter in model.Parameters)
            {
                if (except.Length == 0 || !except.Any(optimizer => optimizer.Parameters.Contains(parameter))) parameter.grad = null;
            }
        }
    }

    /// <summary>Holds on to the gradients that a step has given to an optimizer which it has not stepped.</summary>
    public void SetAside(LoopOptimizer optimizer)
    {
        foreach (Parameter parameter in optimizer.Parameters)
        {
            if (parameter.grad is { } gradient) setAside.Add((optimizer, parameter, gradient.DetachFromDisposeScope()));
        }
    }

    /// <summary>Returns the gradients that were set aside to an optimizer that is about to step, unless it has newer ones.</summary>
    public void PrepareStep(LoopOptimizer optimizer)
    {
        stepped.Add(optimizer);
        bool hasNewerGradients = HasAny(optimizer);
        foreach ((LoopOptimizer owner, Parameter parameter, Tensor gradient) in setAside)
        {
            if (owner != optimizer) continue;
            if (!hasNewerGradients) parameter.grad = gradient;
            gradient.Dispose();
        }

        setAside.RemoveAll(entry => entry.Optimizer == optimizer);
    }

    /// <summary>Frees the gradients that were set aside, because another backward pass or iteration begins.</summary>
    public void DiscardSetAside()
    {
        foreach ((LoopOptimizer optimizer, _, Tensor gradient) in setAside)
        {
            discarded.Add(optimizer);
            gradient.Dispose();
        }

        setAside.Clear();
    }

    /// <summary>Warns of an optimizer that has had gradients, but has never applied any.</summary>
    public void WarnIfNeverStepped()
    {
        if (discarded.Except(stepped).FirstOrDefault() is not { } idle) return;
        string name = idle.Owner.Module.named_parameters().First(entry => idle.Parameters.Contains(entry.parameter)).name;
        job.Warn($"the optimizer of '{name}' in {idle.Owner.Module.GetName()} gets gradients, but no Step applies them, so it does not "
            + "train: call loop.Step(loss) without an optimizer to step all of them");
    }
}
