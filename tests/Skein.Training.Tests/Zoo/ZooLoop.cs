using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Zoo;

/// <summary>The lines in which a distributed loop differs from a plain one. Without a strategy, it calls only TorchSharp.</summary>
internal sealed class ZooLoop(ZooTraining training, nn.Module model, Strategy? strategy)
{
    private long terms;

    public nn.Module Model => model;

    public optim.Optimizer CreateOptimizer()
    {
        optim.Optimizer optimizer = training.CreateOptimizer(model.parameters());
        strategy?.Attach(model, optimizer);
        return optimizer;
    }

    /// <summary>Creates an optimizer for the parameters whose names begin with <paramref name="prefix"/>.</summary>
    public optim.Optimizer CreateOptimizer(string prefix)
    {
        IEnumerable<(string Name, Parameter Parameter)> all = strategy is null
            ? model.named_parameters()
            : strategy.OptimizedParameters(model).ByName().Select(static entry => (entry.Name, entry.Parameter));
        return training.CreateOptimizer(
            [.. from entry in all where entry.Name.StartsWith(prefix, StringComparison.Ordinal) select entry.Parameter]);
    }

    /// <summary>Enumerates this rank's part of each batch, and completes the training after the last.</summary>
    public IEnumerable<(Tensor Features, Tensor Labels)> ReadBatches()
    {
        foreach (int rows in training.Epochs)
        {
            using DisposeScope scope = NewDisposeScope();
            (Tensor features, Tensor labels) = training.Case.CreateData(rows);
            foreach ((Tensor inputs, Tensor targets) in features.split(training.BatchSize).Zip(labels.split(training.BatchSize)))
            {
                Tensor localTargets = strategy?.PartOf(targets) ?? targets;
                terms = ZooCase.CountTerms(localTargets);
                yield return (strategy?.PartOf(inputs) ?? inputs, localTargets);
                training.Case.AfterStep?.Invoke(model);
            }
        }

        strategy?.Complete();
    }

    public IDisposable? NoSync() => strategy?.NoSync();

    public void Backward(Tensor sum, bool retainGraph = false)
    {
        Tensor loss = strategy is null ? sum / terms : sum;
        loss.backward(retain_graph: retainGraph);
    }

    public void Step(optim.Optimizer optimizer)
    {
        if (strategy is null) optimizer.step();
        else strategy.Step(optimizer, weight: terms);
        if (training.Kind.IsExactForOneStep) strategy?.Complete();
    }
}
