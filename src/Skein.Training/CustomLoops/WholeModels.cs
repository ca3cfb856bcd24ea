using Skein.Core.Runs;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Makes the models of a <see cref="DistributedLoop"/> usable outside its loops under ZeRO stage 3. After each outermost loop, every rank
/// gets the whole weights, until the next step. A model that does not fit stays sharded, and its weights are put on disk: in the final
/// checkpoint, or else in a <em>rescue file</em>, which is deleted once the program has saved the model itself.
/// </summary>
internal sealed class WholeModels(LoopJob job)
{
    // The step and the path of each model's rescue file, by the model's index.
    private readonly Dictionary<int, (long Step, string Path)> rescueFiles = [];

    // The step at which the program has last saved each model.
    private readonly Dictionary<int, long> savedSteps = [];

    /// <summary>Whether any model's parameters lack their values now.</summary>
    public bool AreSharded => job.Generation.Strategy.Layout.ForwardIsCollective && ListStrategies().Any(static entry => !entry.IsWhole);

    /// <summary>Called when all ranks have ended an outermost loop, after its checkpoint. Collective.</summary>
    public void EndOutermostLoop(LoopLevel level)
    {
        if (level.HasTrained) Gather();
        else if (job.Generation.Steps > 0) TryGather();
    }

    /// <summary>Gathers the models, or puts their weights on disk if they do not fit. Collective.</summary>
    public void Gather()
    {
        if (TryGather() || job.Generation.Steps == 0 || job.Probe is not null) return;
        foreach ((int index, LoopModel model) in job.Models.All.Index())
        {
            string location = StoreWeights(index);
            (model.Strategy as ShardedDataParallel)?.ExplainTooLarge($"{location}. Write the model with loop.Save(path) on every rank");
        }
    }

    /// <summary>Gathers all models or, if they do not fit together, none. Collective.</summary>
    public bool TryGather()
    {
        if (!AreSharded) return true;
        foreach (ShardedDataParallel strategy in ListStrategies())
        {
            if (strategy.TryMakeWhole()) continue;
            Reshard();
            return false;
        }

        return true;
    }

    /// <summary>Called when all ranks have reached a restored position. Collective.</summary>
    /// <param name="leavesLoops">Whether this rank may run code outside all loops before its next step.</param>
    public void EndFastForward(bool leavesLoops)
    {
        if (!job.Generation.Strategy.Layout.ForwardIsCollective) return;
        bool allStayInLoops = ValueCollectives.AllTrue(job.Group, !leavesLoops);
        if (allStayInLoops) Reshard();
        else TryGather();
    }

    /// <summary>Called after the program has saved a model; -1 for another module.</summary>
    public void RecordSave(int index)
    {
        savedSteps[index] = job.Generation.Steps;
        if (rescueFiles.TryGetValue(index, out (long Step, string Path) file) && job.Group.Rank == 0) File.Delete(file.Path);
    }

    private IEnumerable<ShardedDataParallel> ListStrategies() =>
        job.Models.All.Select(static model => model.Strategy).OfType<ShardedDataParallel>();

    private void Reshard()
    {
        foreach (ShardedDataParallel strategy in ListStrategies()) strategy.ReshardWholeModel();
    }

    /// <summary>Writes a model's rescue file unless its weights are on disk already, and says where they are. Collective.</summary>
    private string StoreWeights(int index)
    {
        long step = job.Generation.Steps;
        if (job.Generation.IsSaved) return $"its weights are in the checkpoint of step {step} in {job.Checkpoints!.Storage.Name}";
        // The program may have saved on only some ranks.
        bool isUnsaved = ValueCollectives.AllTrue(job.Group, savedSteps.GetValueOrDefault(index) != step);
        if (!isUnsaved) return "its weights are in the file that loop.Save has written";

        string path = job.Group.GatherObjects(ChooseRescuePath(index))[0];
        if (rescueFiles.GetValueOrDefault(index).Step != step && !TryWrite(index, path)) return $"{path} could not be written";
        rescueFiles[index] = (step, path);
        return $"its weights are in {path} on the host of rank 0, until loop.Save replaces that file";
    }

    // The program may still save the model in a place that has room, so a failure must not end the job.
    private bool TryWrite(int index, string path)
    {
        bool isWritten = true;
        try
        {
            LoopModelFile.Write(job.Models.All[index], job.Group.Rank == 0 ? path : null);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            job.Warn($"the model is too large to gather, and {path} could not be written: {error.Message}");
            isWritten = false;
        }

        return ValueCollectives.AllTrue(job.Group, isWritten);
    }

    // Other jobs may share the working directory.
    private static string ChooseRescuePath(int index)
    {
        string name = FormattableString.Invariant($"unsaved-model-{index + 1}-{Environment.ProcessId}.safetensors");
        return Path.GetFullPath(Path.Combine(RunFiles.LauncherDirectory ?? "", name));
    }
}
