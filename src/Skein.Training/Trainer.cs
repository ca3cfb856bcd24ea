using Skein.Training.Loop;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Trains a module that maps one tensor to another, with a loss that compares its output with labels. The same program trains in one
/// process, or on the ranks of <c>skein launch</c>. For other modules, use <see cref="Trainer{TBatch}"/>.
/// </summary>
/// <remarks>This class adds only constructors. The settings, fitting and evaluation are in <see cref="Trainer{TBatch}"/>.</remarks>
public sealed class Trainer : Trainer<(Tensor Features, Tensor Labels)>
{
    /// <summary>Creates a trainer for <paramref name="model"/>. The caller keeps ownership of all arguments.</summary>
    /// <param name="model">The model; training runs on the device of its parameters.</param>
    /// <param name="optimizer">An optimizer over the model's parameters. A tied parameter is updated once per step.</param>
    /// <param name="loss">Maps outputs and labels to the mean loss over the batch's samples.</param>
    public Trainer(nn.Module<Tensor, Tensor> model, optim.Optimizer optimizer, Func<Tensor, Tensor, Tensor> loss)
        : base(model, Checked(optimizer), null, new OutputObjective(model, new Objective(loss))) { }

    /// <inheritdoc cref="Trainer(nn.Module{Tensor, Tensor}, optim.Optimizer, Func{Tensor, Tensor, Tensor})"/>
    /// <param name="model">The model; training runs on the device of its parameters.</param>
    /// <param name="optimizer">An optimizer over the model's parameters.</param>
    /// <param name="loss">Maps outputs and labels to a loss sum and its weight; the mean over the whole batch is minimized.</param>
    public Trainer(nn.Module<Tensor, Tensor> model, optim.Optimizer optimizer, Func<Tensor, Tensor, LossSum> loss)
        : base(model, Checked(optimizer), null, new OutputObjective(model, new Objective(loss))) { }

    /// <inheritdoc cref="Trainer(nn.Module{Tensor, Tensor}, optim.Optimizer, Func{Tensor, Tensor, Tensor})"/>
    /// <exception cref="ArgumentException">The loss module has trainable parameters.</exception>
    public Trainer(nn.Module<Tensor, Tensor> model, optim.Optimizer optimizer, nn.Module<Tensor, Tensor, Tensor> loss)
        : this(model, optimizer, FunctionOf(loss)) { }

    /// <inheritdoc cref="Trainer{TBatch}(nn.Module, Func{OptimizedParameters, optim.Optimizer}, Func{TBatch, Tensor})"/>
    /// <param name="model">The model; training runs on the device of its parameters.</param>
    /// <param name="createOptimizer">
    /// Creates the optimizer from the given parameters; called once, in the first fit. Parameters unfrozen before a later fit join its
    /// first parameter group.
    /// </param>
    /// <param name="loss">Maps outputs and labels to the mean loss over the batch's samples.</param>
    public Trainer(
        nn.Module<Tensor, Tensor> model, Func<OptimizedParameters, optim.Optimizer> createOptimizer, Func<Tensor, Tensor, Tensor> loss)
        : base(model, null, Checked(createOptimizer), new OutputObjective(model, new Objective(loss))) { }

    /// <inheritdoc cref="Trainer{TBatch}(nn.Module, Func{OptimizedParameters, optim.Optimizer}, Func{TBatch, Tensor})"/>
    /// <param name="model">The model; training runs on the device of its parameters.</param>
    /// <param name="createOptimizer">Makes the optimizer over the given parameters; called once, in the first fit.</param>
    /// <param name="loss">Maps outputs and labels to a loss sum and its weight; the mean over the whole batch is minimized.</param>
    public Trainer(
        nn.Module<Tensor, Tensor> model, Func<OptimizedParameters, optim.Optimizer> createOptimizer, Func<Tensor, Tensor, LossSum> loss)
        : base(model, null, Checked(createOptimizer), new OutputObjective(model, new Objective(loss))) { }

    /// <inheritdoc cref="Trainer{TBatch}(nn.Module, Func{OptimizedParameters, optim.Optimizer}, Func{TBatch, Tensor})"/>
    /// <param name="model">The model; training runs on the device of its parameters.</param>
    /// <param name="createOptimizer">Makes the optimizer over the given parameters; called once, in the first fit.</param>
    /// <param name="objective">The loss, of either kind.</param>
    public Trainer(nn.Module<Tensor, Tensor> model, Func<OptimizedParameters, optim.Optimizer> createOptimizer, Objective objective)
        : base(model, null, Checked(createOptimizer), new OutputObjective(model, Checked(objective))) { }

    /// <summary>
    /// Returns the model's outputs for all samples of <paramref name="data"/>, ignoring labels. Works with every strategy: the ranks share
    /// batches of <see cref="Trainer{TBatch}.BatchSize"/>. The model may be frozen or untrained.
    /// </summary>
    /// <param name="data">The dataset. Every rank must call this method with the same data.</param>
    /// <param name="cancellationToken">Cancels the prediction on all ranks.</param>
    /// <returns>The outputs [n, …] in dataset order, in CPU memory on every rank. The caller must dispose them.</returns>
    public Task<Tensor> PredictAsync(Data.Dataset<(Tensor Features, Tensor Labels)> data, CancellationToken cancellationToken = default) =>
        Predict(data, static batch => batch.Features, cancellationToken);

    /// <inheritdoc cref="PredictAsync(Data.Dataset{ValueTuple{Tensor, Tensor}}, CancellationToken)"/>
    public Task<Tensor> PredictAsync(Data.Dataset<Tensor> data, CancellationToken cancellationToken = default) =>
        Predict(data, static features => features, cancellationToken);

    private Task<Tensor> Predict<TInput>(Data.Dataset<TInput> data, Func<TInput, Tensor> featuresOf, CancellationToken cancellationToken)
    {
        var output = (OutputObjective)Objective;
        return Predict(data, () => output.Begin(Strategy), batch => output.Predict(Strategy, featuresOf(batch)), cancellationToken);
    }

    private static Func<Tensor, Tensor, Tensor> FunctionOf(nn.Module<Tensor, Tensor, Tensor> loss)
    {
        ArgumentNullException.ThrowIfNull(loss);
        string? trained = loss.named_parameters().Where(static entry => entry.parameter.requires_grad).Select(static entry => entry.name)
            .FirstOrDefault();
        return trained is null
            ? loss.call
            : throw new ArgumentException(
                $"the loss module has the trainable parameter '{trained}', but only the model's parameters are trained: move it into the "
                + "model, or freeze it",
                nameof(loss));
    }
}
