using Skein.Collectives;
using Skein.Core;
using Skein.ParameterServer;
using Skein.Training.Checkpointing;

namespace Skein.Training;

/// <content>How a surviving worker gets the state for a failed job's last checkpoint.</content>
public sealed partial class ParameterServerStrategy
{
    private StateTensor[]? salvaged;

    bool IServedModel.IsSalvaged => salvaged is not null;

    void IServedModel.Salvage(Exception cause, Action<string> warn)
    {
        if (salvaged is not null || member.IsDispensable) return;
        WorkerEvents.Report(WorkerEventKind.Saving);
        // The other workers must stop pushing.
        if (coordinator.View.Failure is null) member.Fail(cause.Message);
        try
        {
            using ParameterServerClient reader = client!.ReconnectAfterFailure();
            reader.PullAll(values!.Memory);
            TakePulled();
            salvaged = [.. new ServerState(reader, held!, Settings.Optimizer).Pull()];
        }
        catch (SkeinException)
        {
            // This worker's copy of the parameters is a whole model, unless its tables were on the servers.
            if (embeddings.Length > 0) return;
            salvaged = [];
            warn("a server is gone, so a last checkpoint has this worker's parameters, and resuming it restarts the optimizer");
        }
    }

    private bool TryPullAfterFailure()
    {
        try
        {
            using ParameterServerClient reader = client!.ReconnectAfterFailure();
            reader.PullAll(values!.Memory);
            TakePulled();
            return true;
        }
        catch (SkeinException)
        {
            return false;
        }
    }

    // The launcher of a failed job waits only for announced saves, and this worker may be in the middle of a long step.
    private void AnnounceSalvage()
    {
        if (IsFitting && coordinator.View.Failure is not null && !member.IsDispensable) WorkerEvents.Report(WorkerEventKind.Saving);
    }
}
