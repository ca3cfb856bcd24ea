using Skein.Training.Elastic;

namespace Skein.Jobs.Workers;

/// <summary>The part of a rank outside the <see cref="NetworkTeam"/>: it waits, and may then help to score the model.</summary>
internal sealed class WaitingFit(Worker worker) : IWorkerFit
{
    public long Steps => 0;

    public bool HasState => false;

    public bool ShardsState => false;

    public TrainingCheckpoints? Checkpoints => null;

    public EmergencyCheckpoint? Emergency => null;

    public async Task<bool> RunAsync(Supervision supervision, CancellationToken cancellationToken)
    {
        // The team trains on, so this rank's state is worth keeping only for the case that the whole team is lost.
        supervision.IdleState.Release();
        if (supervision.Log is not null) await supervision.ReportStaleStateAsync();
        return worker.Team!.Watch.WaitForFit();
    }

    public FitSnapshot? Capture(Exception? cause) => null;

    public Task<RunResult?> MeasureAsync(CancellationToken cancellationToken) => Task.FromResult<RunResult?>(null);

    public Task<SavedModel> SaveAsync(string? folder, ReadingGroup? peers)
    {
        PreparedJob options = worker.Options;
        TaskData data = options.Data;
        using nn.Module<Tensor, Tensor> model = data.CreateModel(options.Model);
        LoraSettings.Apply(options.Lora, model);
        var context = new ScoreContext(data, data.Describe(options.Model), model, peers!)
        {
            Folds = worker.Folds,
            MicroBatch = WorkerMemory.FindScoringLimit(options),
        };
        return Task.FromResult(SavedModel.Write(worker, folder, context));
    }

    public ValueTask DisposeAsync() => ValueTask.CompletedTask;
}
