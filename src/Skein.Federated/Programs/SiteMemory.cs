using Skein.Federated.Devices.Client;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Training.CustomLoops;
using Skein.Training.State;
using TorchSharp;
using OptimizerState = Skein.Training.Optimizers.OptimizerState;

namespace Skein.Federated.Programs;

/// <summary>
/// Stores the state that a site carries from round to round besides the shared weights: its optimizers, schedules and
/// <see cref="ExtraState"/>. A restarted site thus continues as if it had not stopped.
/// </summary>
internal sealed class SiteMemory(LoopJob job, DeviceState state)
{
    private const string SchedulesName = "schedules";

    /// <summary>Stores the state after a round. Call it before the update leaves, so that no accepted round lacks its state.</summary>
    public void Save(int round)
    {
        using DisposeScope scope = NewDisposeScope();
        (string Name, Tensor Value)[] tensors = [.. List(scope, fields: null).Select(static entry => (entry.Name, entry.Part.Value))];
        (string, Tensor) schedules = (SchedulesName, tensor(job.Models.SaveSchedules()));
        state.KeepLoop(round, file => WeightsFile.WriteTorchSharp(file, [.. tensors, schedules]));
    }

    /// <summary>Restores the latest state before a round. Returns false if the site has trained in no earlier round.</summary>
    public bool TryRestore(int round)
    {
        if (state.FindLoopBefore(round) is not { } path) return false;
        using DisposeScope scope = NewDisposeScope();
        Dictionary<string, Tensor> saved = WeightsFile.ReadTorchSharp(path).ToDictionary();
        // An optimizer creates some of its state only in its first step, so it must be told which fields to list.
        HashSet<string> fields = [.. saved.Keys.Select(static name => name[(name.LastIndexOf('.') + 1)..])];
        foreach ((string name, StateTensor part) in List(scope, fields))
        {
            if (saved.TryGetValue(name, out Tensor? value)) part.Take(value);
        }

        job.Models.Restore(saved[SchedulesName].data<double>().ToArray(), job.Warn, job.RefuseResume);
        return true;
    }

    private List<(string Name, StateTensor Part)> List(DisposeScope scope, HashSet<string>? fields)
    {
        IEnumerable<StateTensor> extra = job.Extra.State(job.Generation.Strategy, saved: null);
        List<(string Name, StateTensor Part)> parts = [.. extra.Select(static part => (part.Name, part))];
        foreach ((int index, LoopOptimizer optimizer) in job.Models.Optimizers.Index())
        {
            IReadOnlyList<ParameterHolder> holders = optimizer.Owner.Strategy!.LearnedHolders(optimizer.Owner.Module);
            parts.AddRange(OptimizerState.Of(optimizer.Optimizer, holders, fields).Select(part => ($"{index}.{part.Name}", part)));
        }

        foreach ((_, StateTensor part) in parts) scope.Attach(part.Value);
        return parts;
    }
}
