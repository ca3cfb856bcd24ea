using Skein.Jobs.Results;
using Skein.Training.Adapters;
using Skein.Training.Models;
using Skein.Training.Replication;
using Skein.Training.Strategies.Sharded;

namespace Skein.Jobs.Workers;

/// <summary>Scores and saves a trained network, and measures the model of <c>--init-from</c> beside it. Collective.</summary>
/// <param name="worker">Has the model.</param>
/// <param name="trainer">Has trained it.</param>
/// <param name="folder">The model folder, on the one rank that writes it.</param>
/// <param name="peers">The ranks that score; null on any other.</param>
internal sealed class NetworkSaving(Worker worker, Trainer trainer, string? folder, ReadingGroup? peers)
{
    private const int RowsPerPull = 1 << 16;

    private PreparedJob Options => worker.Options;

    private TaskData Data => Options.Data;

    // Waiting ranks are sent a copy on the CPU. A model in bfloat16 is scored as its float32 file, unless that copy would be large.
    private bool ScoresInPlace => Options.Strategy.Traits is { ScoresTogether: true } or { ScoresAlone: true }
        && worker.Team is not { IsHelpedToScore: true }
        && (Options.Precision != "bf16" || Data.Task.Traits.HasLargeModels);

    /// <summary>Returns whether the task's score includes the loss, which must be finite. That saves the trainer's pass.</summary>
    public static bool MeasuresLoss(PreparedJob options) => options.Task.Traits.HasCostlySamples && !options.Spec.AllowNonFinite;

    /// <summary>Saves a model that its task scores.</summary>
    public SavedModel ScoreAndSave(ModelDescription description)
    {
        // Ranks that divide the rows of a table or of images each need a copy, and other scores need more of a model than its outputs.
        bool scoresInParts = Options.Strategy.Traits.ShardsModel && peers is not { Size: > 1 } && worker.Splits.Target is not null;
        if (scoresInParts) return ScoreAndSaveInParts(description);
        if (peers is null)
        {
            Options.Context.Phases.Enter(JobPhase.Save);
            foreach (var _ in trainer.Strategy.StateOfRanks(worker.Model)) { }
            return new(folder, description);
        }

        using nn.Module<Tensor, Tensor>? copy = ScoresInPlace ? null : Gather();
        return SavedModel.Write(worker, folder, CreateContext(description, copy ?? worker.Model));
    }

    /// <summary>Saves a model that only its trainer measures.</summary>
    public SavedModel Save(ModelDescription description)
    {
        Options.Context.Phases.Enter(JobPhase.Save);
        ModelFolder.Write(folder, description, worker.Model, trainer.Strategy);
        return new(folder, description);
    }

    /// <summary>Loads the model that training started from, and returns its test losses on the ranks that score; otherwise null.</summary>
    public Task<TestLosses?> EvaluateStartAsync() =>
        Data.Options.Initial is { } initial ? EvaluateInitialAsync(initial) : EvaluateBaseAsync();

    private async Task<TestLosses?> EvaluateInitialAsync(InitialModel initial)
    {
        bool isDivided = Options.Strategy.Traits.ShardsModel;
        if (peers is null && !isDivided) return null;
        using nn.Module<Tensor, Tensor> model = isDivided ? LoadDeferred(initial) : TrainedModel.Load(initial.Folder).Module;
        if (isDivided && !HasRoomFor(model)) return null;
        if (!isDivided) model.MoveToIfItFits(worker.Device);
        using Strategy strategy = isDivided ? CreateInitialStrategy() : new SingleProcess();
        TestLosses losses = await EvaluateAsync(model, strategy);
        return peers is null ? null : losses;
    }

    // Only strategies that cannot validate need it, and those do not divide the model.
    private async Task<TestLosses?> EvaluateBaseAsync()
    {
        if (peers is null) return null;
        using nn.Module<Tensor, Tensor> model = Data.CreateModel(Options.Model);
        model.MoveToIfItFits(worker.Device);
        using var strategy = new SingleProcess();
        return await EvaluateAsync(model, strategy);
    }

    private async Task<TestLosses> EvaluateAsync(nn.Module<Tensor, Tensor> model, Strategy strategy)
    {
        int rowsPerRank = Math.Max(1, Options.Plan.BatchSize / (Options.WorldSize * Options.Plan.GradientAccumulation));
        var evaluator = new Trainer(model, all => OptimizerChoice.Create(Options, all), Options.Workload.Objective)
        {
            Strategy = strategy,
            BatchSize = rowsPerRank * strategy.WorldSize,
        };
        evaluator.Core.OwnsModel = true;
        TrainingData splits = worker.Splits;
        double[] blocks = await TextBlocks.EvaluateAsync(splits, block => evaluator.EvaluateAsync(block));
        EvaluationReport all = await evaluator.EvaluateAsync(splits.Test);
        EvaluationReport? unseen = splits.UnseenTest is { } rows ? await evaluator.EvaluateAsync(rows) : null;
        return new(all.Loss, unseen?.Loss) { Blocks = blocks };
    }

    private SavedModel ScoreAndSaveInParts(ModelDescription description)
    {
        SavedModel? scored = new DividedScoring(worker, trainer.Strategy, worker.Model)
            .Run(whole => SavedModel.Score(folder, CreateContext(description, whole)));
        SavedModel saved = Save(scored?.Description ?? description);
        if (Data.Options.Initial is not { } initial) return scored ?? saved;

        using nn.Module<Tensor, Tensor> model = LoadDeferred(initial);
        if (!HasRoomFor(model)) return scored ?? saved;
        using Strategy strategy = CreateInitialStrategy();
        strategy.Attach(model);
        return new DividedScoring(worker, strategy, model).Run(whole => scored!.AddInitial(CreateContext(initial.Description, whole)))
            ?? saved;
    }

    private ScoreContext CreateContext(ModelDescription description, nn.Module<Tensor, Tensor> model) =>
        new(Data, description, model, peers!)
        {
            Folds = worker.Folds,
            MeasuresLoss = MeasuresLoss(Options),
            BatchSize = ChooseBatchSize(),
            // The ranks of a divided model split each batch themselves.
            MicroBatch = model is DividedScoring.WholeModel ? null : WorkerMemory.FindScoringLimit(Options),
            ChoseEpoch = trainer.Validation is { KeepBest: true },
            Epochs = trainer.Validation?.Metric is EpochChoice { IsCrossFitted: true } epochs ? epochs : null,
        };

    private int? ChooseBatchSize()
    {
        if (!Data.Task.Traits.HasCostlySamples) return null;
        // The ranks of a divided model split each batch, and communicate for it.
        return Options.Strategy.Traits.ShardsModel ? BatchScorer.NetworkBatch : BatchScorer.CostlyBatch;
    }

    private nn.Module<Tensor, Tensor> LoadDeferred(InitialModel initial)
    {
        nn.Module<Tensor, Tensor> model = Data.Task.LoadDeferred(initial) ?? TrainedModel.Load(initial.Folder).Module;
        foreach (Tensor parameter in model.parameters()) parameter.requires_grad = false;
        DeferredWeights.Move(model, worker.Device);
        return model;
    }

    // The comparison is optional, so it must not fail a job whose model is saved.
    private bool HasRoomFor(nn.Module initial)
    {
        long largest = UnitPlan.Of(initial, new()).Max(static unit => unit.Parameters.Sum(static entry => entry.Bytes));
        // As much again is left for the activations.
        bool fits = ModelPlacement.HasRoom(worker.Device, 2 * largest);
        if (ValueCollectives.AllTrue(worker.Group!, fits)) return true;
        if (folder is not null)
        {
            NoticeLog.Raise(NoticeCode.LowMemory,
                "the model of --init-from is not scored, because its layers are too large beside the new model's: use skein evaluate");
        }

        return false;
    }

    // The trained model still fills the devices, so the shards stay on the hosts, and one layer at a time is gathered.
    private ShardedDataParallel CreateInitialStrategy() => new(worker.Group!, new() { OffloadOptimizer = true, Overlap = false });

    // A whole float32 copy is what skein predict will run, and needs no other rank, whatever the strategy.
    private nn.Module<Tensor, Tensor> Gather()
    {
        nn.Module<Tensor, Tensor> whole = Options.Workload.CreateDeferredModel?.Invoke() ?? Data.CreateModel(Options.Model);
        DeferredWeights.Allocate(whole);
        // Before the adapters, which do not move with their layers.
        if (worker.Team is not { IsHelpedToScore: true }) whole.MoveToIfItFits(worker.Device);
        LoraSettings.Apply(Options.Lora, whole);
        Dictionary<string, Tensor> state = whole.state_dict();
        foreach ((string name, Tensor value) in RoundedBase.Restore(worker.Model, trainer.Strategy.StateOfRanks(worker.Model)))
        {
            using var noGradient = no_grad();
            state[name].copy_(value);
        }

        foreach ((string name, nn.Module module) in ModuleTree.Named(worker.Model))
        {
            if (module is not RemoteEmbedding table) continue;
            using var noGradient = no_grad();
            for (long first = 0; first < table.Spec.Rows; first += RowsPerPull)
            {
                using var scope = NewDisposeScope();
                Tensor ids = arange(first, Math.Min(table.Spec.Rows, first + RowsPerPull));
                state[$"{name}.weight"].narrow(0, first, ids.numel()).copy_(table.forward(ids));
            }
        }

        return whole;
    }
}
