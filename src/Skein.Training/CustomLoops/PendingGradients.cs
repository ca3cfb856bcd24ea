using Skein.Training.Checkpointing;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Saves the gradients that have accumulated since the last step, when an outermost loop ends before the next one. The program may still
/// apply them, in a step after the loop or in its next loop. All other checkpoints wait for a boundary without gradients.
/// </summary>
internal sealed class PendingGradients(LoopJob job) : IDisposable
{
    private const string GradientKind = $"{StateKinds.Loop}.gradient";

    // Marks the gradients of loop.Backward, which the next step has yet to reduce.
    private const string UnreducedKind = $"{StateKinds.Loop}.unreduced-gradients";

    private readonly List<(string Name, Parameter Parameter, Tensor Gradient)> gradients = [];
    private bool areUnreduced;

    /// <summary>Copies the models' gradients, as their mean over the ranks, so that any number of ranks can resume. Collective.</summary>
    public void Capture()
    {
        Clear();
        areUnreduced = job.Steps.HasAccumulated;
        bool differBetweenRanks = areUnreduced || job.LocalSteps.AreActive;
        (string Name, Parameter Parameter)[] parameters = [.. ListParameters()];
        bool[] hasLocalGradient = Array.ConvertAll(parameters, static entry => LoopModel.HasGradient(entry.Parameter));
        bool[] hasGradient = ValueCollectives.AnyTrue(job.Group, hasLocalGradient);
        foreach ((int index, (string name, Parameter parameter)) in parameters.Index())
        {
            if (!hasGradient[index]) continue;
            using DisposeScope scope = NewDisposeScope();
            using IDisposable noGradient = no_grad();
            Tensor gradient = zeros(parameter.shape, parameter.dtype);
            if (parameter.grad is { } local) gradient.add_(local.cpu());
            if (differBetweenRanks) job.Group.AllReduce(gradient, ReduceOperation.Average);
            gradients.Add((name, parameter, gradient.DetachFromDisposeScope()));
        }
    }

    /// <summary>Lists the tensors to save or, given a saved state, the tensors that receive its gradients.</summary>
    public List<StateTensor> ListState(TrainingState? saved)
    {
        if (saved is not null) Allocate(saved);
        List<StateTensor> parts = gradients.ConvertAll(static entry => StateTensor.Whole(GradientKind, entry.Gradient.alias(), entry.Name));
        if (saved is null && areUnreduced) parts.Add(StateTensor.OfNumbers(UnreducedKind, [1]));
        return parts;
    }

    /// <summary>Gives the restored gradients to the parameters, once the program is at the restored position.</summary>
    public void Assign()
    {
        using DisposeScope scope = NewDisposeScope();
        using IDisposable noGradient = no_grad();
        foreach ((_, Parameter parameter, Tensor gradient) in gradients) parameter.grad = gradient.to(parameter.device, copy: true);
        if (!areUnreduced) return;
        job.Steps.RecordUnreducedGradients();
        foreach (LoopModel model in job.Models.All) (model.Strategy as ShardedDataParallel)?.AdoptGradients();
    }

    public void Clear()
    {
        foreach ((_, _, Tensor gradient) in gradients) gradient.Dispose();
        gradients.Clear();
        areUnreduced = false;
    }

    public void Dispose() => Clear();

    private void Allocate(TrainingState saved)
    {
        Clear();
        areUnreduced = saved.Numbers(UnreducedKind).Length > 0;
        foreach ((string name, Parameter parameter) in ListParameters())
        {
            if (saved[StateTensor.NameOf(GradientKind, name)].Count == 0) continue;
            gradients.Add((name, parameter, zeros(parameter.shape, parameter.dtype).DetachFromDisposeScope()));
        }
    }

    private IEnumerable<(string Name, Parameter Parameter)> ListParameters() =>
        from model in job.Models.All.Index()
        from entry in ModelParameters.Of(model.Item.Module)
        select ($"model-{model.Index + 1}.{entry.Name}", entry.Parameter);
}
