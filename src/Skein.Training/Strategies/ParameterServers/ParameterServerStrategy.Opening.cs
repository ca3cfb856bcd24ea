using System.Net;
using Skein.ParameterServer;
using Skein.Training.Strategies.ParameterServers;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>Attaches a model: registers it with the servers at first, and picks up the program's changes to it later.</content>
public sealed partial class ParameterServerStrategy
{
    /// <summary>
    /// Registers the model with the servers, using worker 0's initial parameters and buffers; each <see cref="RemoteEmbedding"/> becomes a
    /// server-side table. Later calls pick up changes to which parameters are frozen, and values that worker 0 has loaded since.
    /// </summary>
    /// <exception cref="InvalidOperationException">Parameters were added, removed or replaced since the model was attached.</exception>
    /// <exception cref="ParameterServerException">The workers' models differ, or the job failed.</exception>
    protected override void Prepare(nn.Module model, bool isChanged)
    {
        ArgumentNullException.ThrowIfNull(model);
        pushes?.RemoveHooks();
        served.PlanPrefetch(null);
        member.FailOnError(() =>
        {
            try
            {
                if (this.model is null) RegisterModel(model);
                else Reattach(model);
            }
            catch (Exception error) when (!Settings.Elastic)
            {
                // Otherwise the other workers would learn only that a worker is lost, and not why.
                member.Fail(error.Message);
                throw;
            }
        });
        this.model = model;
    }

    private void Reattach(nn.Module model)
    {
        served.Rebind(HeldParameters.Of(model, OptimizedOf));
        Rates.Invalidate();

        // This worker's last fit has failed. The other workers are still in that fit, and would not join a collective.
        if (isPushing) return;
        if (Settings.Elastic && fits == 0)
        {
            // Other workers may already be training, and more may join, so no broadcast is possible.
            if (!served.HasChanged()) return;
            throw new InvalidOperationException(
                "parameter values changed after the model was attached, but other workers may already be training with the old values: "
                + "load weights before attaching the model, or between two fits");
        }

        served.BroadcastChanges();
    }

    private void RegisterModel(nn.Module model)
    {
        served.Open(model, HeldParameters.Of(model, OptimizedOf), options);
        UsesNextBatch = served.Embeddings.Count > 0;
        // Overlap hid 44% of a CNN's transfer time at 200 Mbit/s, but cost an MLP 14% of its throughput on a host without a free core.
        bool overlaps = options.Overlap ?? (!served.Client!.IsLocal || Environment.ProcessorCount > Settings.Workers + Settings.Servers);
        pushes = new GradientPushes(model, served, Synchronous, AddWait) { Overlaps = overlaps, Elastic = elastic };
        // Buffers are not on the servers. A worker that may start without waiting for the others gets them through the coordinator.
        using var unservedState = UnservedState.Of(model, served.Held!, coordinator.Id);
        mayStartAlone = Settings.Elastic || BroadcastWhetherToStartAlone(unservedState);
        if (mayStartAlone) unservedState.BroadcastThroughCoordinator(coordinator);
        else unservedState.BroadcastIfDifferent(member.AllReduce);
    }

    /// <summary>
    /// Returns worker 0's decision whether each worker may start training without waiting for the others. That helps across hosts, where a
    /// slow host also starts slowly. The workers of one host start at about the same time, and would only unbalance a short fit.
    /// </summary>
    private bool BroadcastWhetherToStartAlone(UnservedState unservedState)
    {
        if (queue is not { AllowsUnequalWork: true }) return false;
        bool isLoopback = IPAddress.TryParse(options.CoordinatorHost, out IPAddress? address) && IPAddress.IsLoopback(address);
        bool isWorthwhile = (options.SpansHosts ?? !isLoopback) && IsAttachingForTrainer && unservedState.IsSmall;
        return member.BroadcastFromFirst(isWorthwhile ? 1 : 0) == 1;
    }
}
