using Skein.Collectives;
using Skein.Training.Data;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Zoo;

/// <summary>One case with the batches and the optimizer that a strategy calls for.</summary>
internal sealed record ZooTraining(ZooCase Case, ZooStrategy Kind, bool UsesTrainer)
{
    // Neither two nor three ranks divide 5.
    public int BatchSize => Kind.AveragesModels ? 6 : 5;

    /// <summary>The number of rows in each epoch.</summary>
    public int[] Epochs => Kind.AveragesModels ? [18] : Case.HasLastBatchesOfEverySize ? [6, 7, 8, 9, 10] : [11];

    public bool HasMomentum => Case.HasMomentum && !Kind.AveragesModels;

    public optim.Optimizer CreateOptimizer(IEnumerable<Parameter> parameters) =>
        HasMomentum ? optim.SGD(parameters, 0.05, momentum: 0.9, weight_decay: 0.01) : optim.SGD(parameters, 0.05);

    /// <summary>Trains with a custom loop; without a strategy and a group, in plain TorchSharp.</summary>
    public void RunLoop(nn.Module model, Strategy? strategy, ProcessGroup? group)
    {
        var loop = new ZooLoop(this, model, strategy);
        if (Case.Loop is not null)
        {
            Case.Loop(loop);
            return;
        }

        using optim.Optimizer optimizer = loop.CreateOptimizer();
        foreach ((Tensor features, Tensor labels) in loop.ReadBatches())
        {
            // A trainer drops the gradients. TorchSharp's optimizers zero them, so momentum still moves unused and frozen parameters.
            if (UsesTrainer || Case.AfterStep is not null) model.zero_grad();
            else optimizer.zero_grad();
            loop.Backward(Case.ComputeLoss(model, features, labels, group));
            loop.Step(optimizer);
        }
    }

    public async Task FitAsync(nn.Module model, Strategy strategy, ProcessGroup group, int microBatches)
    {
        using optim.Optimizer optimizer = CreateOptimizer(model.parameters());
        Action<StepInfo>? afterStep = Kind.IsExactForOneStep ? null : _ => Case.AfterStep?.Invoke(model);
        Trainer<(Tensor Features, Tensor Labels)> trainer = Case.Loss is null
            ? new Trainer((nn.Module<Tensor, Tensor>)model, optimizer, OutputLoss)
            {
                Strategy = strategy,
                BatchSize = BatchSize,
                GradientAccumulation = microBatches,
                Shuffle = false,
                StepCompleted = afterStep,
            }
            : new Trainer<(Tensor Features, Tensor Labels)>(model, optimizer, BatchLoss)
            {
                Strategy = strategy,
                BatchSize = BatchSize,
                GradientAccumulation = microBatches,
                Shuffle = false,
                StepCompleted = afterStep,
            };
        foreach (int rows in Epochs)
        {
            using InMemoryDataset data = CreateDataset(rows);
            if (!Kind.IsExactForOneStep)
            {
                await trainer.FitAsync(data);
                continue;
            }

            foreach (long[] batch in Enumerable.Range(0, rows).Select(static row => (long)row).Chunk(BatchSize))
            {
                using InMemoryDataset part = data.Subset(batch);
                await trainer.FitAsync(part);
                Case.AfterStep?.Invoke(model);
            }
        }

        static LossSum OutputLoss(Tensor output, Tensor labels) => new(ZooCase.CrossEntropy(output, labels), ZooCase.CountTerms(labels));

        LossSum BatchLoss((Tensor Features, Tensor Labels) batch) =>
            new(Case.ComputeLoss(model, batch.Features, batch.Labels, group), ZooCase.CountTerms(batch.Labels));
    }

    private InMemoryDataset CreateDataset(int rows)
    {
        using DisposeScope scope = NewDisposeScope();
        (Tensor features, Tensor labels) = Case.CreateData(rows);
        return new InMemoryDataset(features, labels);
    }
}
