using Skein.ParameterServer;
using Skein.ParameterServer.Staleness;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Loop;
using static TorchSharp.torch;

namespace Skein.Training.Migrations;

/// <summary>
/// Writes a current checkpoint beside the files of release 3c5282c, which stay as they are. Those files have neither shapes nor a
/// position in the data, so this takes the model and the data of the run that resumes from them.
/// </summary>
/// <remarks>
/// The old files record how many updates the parameter servers or the optimizer have made, and the run resumes at that step. The files of a
/// sharded model that trained with SGD lack that number, so its steps are counted from 0 again. Epochs and <c>--max-steps</c> count from
/// the start of the original run.
/// </remarks>
internal static class CheckpointMigration
{
    /// <summary>Tells whether a file belongs to a checkpoint of release 3c5282c.</summary>
    public static bool Reads(string file) => ServerShardFiles.IsShard(file) || ShardedFiles.IsPart(file) || file == ShardedFiles.IndexName;

    /// <summary>Migrates the folder to resume from, before a strategy shards the model. The other ranks wait in its attachment.</summary>
    public static void Migrate(CheckpointOptions? options, Strategy strategy, nn.Module model, Func<DistributedSampler> sampler)
    {
        if (options is not { Resume: true } || !strategy.IsMain) return;
        JobSettings? job = CoordinatorCheckpoints.FindJob(strategy);
        int updatesPerStep = job is not null && !Consistency.Parse(job.Consistency).Synchronous ? job.Workers : 1;
        Checkpoint? migrated = Run(options.Storage, model, updatesPerStep, steps => default(TrainingPosition).After(steps, sampler()));
        if (migrated is null) return;
        options.Warn($"migrated the checkpoint of an earlier release in {options.Storage.Name} to {migrated.Name}");
    }

    /// <summary>Migrates the folder, unless it has a current checkpoint or none of those files.</summary>
    /// <param name="storage">The folder.</param>
    /// <param name="model">The whole model.</param>
    /// <param name="updatesPerStep">The number of updates that a parameter server applies in one step of every worker.</param>
    /// <param name="positionAfter">Returns the position after a number of steps.</param>
    /// <returns>The new checkpoint, or null.</returns>
    /// <exception cref="InvalidDataException">The files are damaged, incomplete or of another model. Nothing is written.</exception>
    private static Checkpoint? Run(
        CheckpointStorage storage, nn.Module model, int updatesPerStep, Func<long, TrainingPosition> positionAfter)
    {
        string[] files = [.. storage.Files("").Keys];
        bool isServed = files.Any(ServerShardFiles.IsShard);
        if (!(isServed || files.Any(ShardedFiles.IsPart)) || new CheckpointFolder(storage).CompletedSteps().Any()) return null;

        using var scope = NewDisposeScope();
        using var noGradient = no_grad();
        (IReadOnlyList<StateTensor> parts, long updates) =
            isServed ? ServerShardFiles.Read(storage, model) : (new ShardedFiles(storage).ReadByName(model), 0);
        try
        {
            // A sharded checkpoint has no step count except its optimizer's.
            long steps = isServed
                ? updates / updatesPerStep
                : parts.Where(static part => part.Kind == "optimizer.step").Select(static part => part.Value.item<long>())
                    .DefaultIfEmpty().Max();
            Dictionary<string, Tensor> tensors = Assemble(parts, model, storage.Name);
            TrainingPosition position = positionAfter(steps);
            tensors[StateTensor.NameOf("position")] = tensor(position.ToNumbers());
            return Checkpoint.Create(storage, tensors, position, isServed ? "parameter-server" : "sharded");
        }
        finally
        {
            foreach (StateTensor part in parts) part.Value.Dispose();
        }
    }

    private static Dictionary<string, Tensor> Assemble(IReadOnlyList<StateTensor> parts, nn.Module model, string folder)
    {
        var state = new TrainingState([parts]);
        var tensors = new Dictionary<string, Tensor>();
        foreach (string name in state.Names)
        {
            var whole = Placement.Whole(state[name][0].Placement.Slice.Shape);
            if (!Reshard.Covers(whole, state[name])) throw Incomplete(name);
            tensors[name] = Reshard.Read(name, whole, state[name])!.reshape([.. whole.Slice.Shape]);
        }

        foreach (NamedParameter entry in ModelParameters.Of(model))
        {
            string name = StateTensor.NameOf("model", entry.Name);
            if (tensors.ContainsKey(name)) continue;
            // The servers did not hold frozen parameters.
            tensors[name] = entry.Parameter.requires_grad ? throw Incomplete(name) : entry.Parameter.detach().cpu();
        }

        return tensors;

        InvalidDataException Incomplete(string name) =>
            new($"the checkpoint in {folder} lacks elements of '{name}': a file is missing, or it was saved for another model");
    }
}
