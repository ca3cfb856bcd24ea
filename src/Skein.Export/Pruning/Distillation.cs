using Skein.Training.Models;
using TorchSharp.Modules;

namespace Skein.Export.Pruning;

/// <summary>
/// Fine-tunes a pruned module to reproduce the outputs that it gave before (Hinton, Vinyals and Dean 2015, "Distilling the knowledge in a
/// neural network"), which needs no labels. Lives in the caller's dispose scope.
/// </summary>
internal sealed class Distillation
{
    private const double LearningRate = 2e-3, WarmupShare = 0.1, Temperature = 2;
    private const int SmallestBatch = 4, LargestBatch = 64, FewestSteps = 100, MaxSteps = 1500;

    // In multiply-adds of the unpruned model's forward passes: about a minute of one core.
    private const double Budget = 2e12;
    private const long MaxOutputValues = 1 << 26;

    private readonly nn.Module<Tensor, Tensor> module;
    private readonly PruningOptions options;
    private readonly Tensor inputs, targets;
    private readonly long batch;

    /// <summary>Records the module's outputs. Create it before the module is pruned.</summary>
    /// <param name="module">The module.</param>
    /// <param name="data">Its inputs, [rows, …].</param>
    /// <param name="work">The multiply-adds of one row's forward pass.</param>
    /// <param name="options">The settings.</param>
    public Distillation(nn.Module<Tensor, Tensor> module, Tensor data, double work, PruningOptions options)
    {
        (this.module, this.options) = (module, options);
        batch = Math.Min(data.shape[0], (long)Math.Clamp(Budget / 200 / work, SmallestBatch, LargestBatch));
        Steps = options.FineTuningSteps ?? (int)Math.Clamp(Budget / work / batch, FewestSteps, MaxSteps);
        using var modes = TrainingModes.Evaluate(module);
        using var noGradients = no_grad();
        List<Tensor> outputs = [];
        for (long row = 0, values = 0; row < Math.Min(data.shape[0], Steps * batch) && values < MaxOutputValues; row += batch)
        {
            options.CancellationToken.ThrowIfCancellationRequested();
            using var scope = NewDisposeScope();
            outputs.Add(module.call(data.narrow(0, row, Math.Min(batch, data.shape[0] - row)).clone()).MoveToOuterDisposeScope());
            values += outputs[^1].numel();
        }

        targets = cat(outputs);
        inputs = data.narrow(0, 0, targets.shape[0]);
        outputs.ForEach(static output => output.Dispose());
        if (!targets.isfinite().all().item<bool>())
        {
            throw new InvalidDataException("the model's outputs on the fine-tuning data are NaN or infinite");
        }
    }

    public int Steps { get; }

    public long Rows => inputs.shape[0];

    /// <summary>Trains the module's unfrozen parameters with Adam. The same data always gives the same result.</summary>
    public void Run()
    {
        Parameter[] trained = [.. module.parameters().Where(static parameter => parameter.requires_grad).Distinct()];
        if (trained.Length == 0) return;
        using var modes = TrainingModes.Evaluate(module);
        using var gradients = enable_grad();
        // The statistics of batch normalization must follow the remaining channels. Dropout stays off, as it was for the targets.
        foreach (BatchNorm norm in ModuleTree.OfType<BatchNorm>(module)) norm.train(batch > 1);
        using var optimizer = optim.Adam(trained, LearningRate);
        var random = new Random(0);
        long[] order = [.. Enumerable.Range(0, (int)Rows).Select(static row => (long)row)];
        for (int step = 0; step < Steps; step++)
        {
            options.CancellationToken.ThrowIfCancellationRequested();
            int start = (int)(step % (Rows / batch) * batch);
            if (start == 0) random.Shuffle(order);
            double progress = (step + 0.5) / Steps;
            optimizer.ParamGroups.Single().LearningRate =
                LearningRate * Math.Min(progress / WarmupShare, (1 - progress) / (1 - WarmupShare));
            using var scope = NewDisposeScope();
            Tensor rows = tensor(order[start..(start + (int)batch)]);
            optimizer.zero_grad();
            Loss(module.call(inputs.index_select(0, rows)), targets.index_select(0, rows)).backward();
            optimizer.step();
        }

        foreach (Parameter parameter in trained) parameter.grad = null;
    }

    private Tensor Loss(Tensor outputs, Tensor wanted) => options.OutputsAreLogits && wanted.shape is [_, .., > 1]
        ? -((wanted / Temperature).softmax(-1) * (outputs / Temperature).log_softmax(-1)).sum(-1).mean()
        : nn.functional.mse_loss(outputs, wanted);
}
