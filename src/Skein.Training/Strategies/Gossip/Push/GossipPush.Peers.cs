using System.Text;
using Skein.Collectives;
using Skein.Collectives.Rendezvous;
using Skein.Core;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>The trainer's interfaces to the other ranks and to the work queue, implemented as rounds through rank 0.</content>
public sealed partial class GossipPush
{
    /// <summary>The trainer's control collectives, such as the decision to save or stop.</summary>
    private sealed class Peers(GossipPush push) : IOtherRanks
    {
        public IReadOnlyList<ProcessGroup> Groups => [];

        public void Abandon(string reason) => push.network.Abandon(reason);

        public string? FindDifference(string[] facts) => null;

        public void ExplainLeaving(Exception? error) => push.peerExchange?.ExplainLeaving(error);

        public void ReportProgress() => push.peerExchange!.ReportProgress();

        public long BroadcastFromFirst(long local)
        {
            // A rejoining rank has missed this round, and needs no checkpoint.
            if (push.isRejoining) return local;
            byte[] answer = push.peerExchange!.RunRound("a broadcast from rank 0", [], _ => BitConverter.GetBytes(local));
            return new FrameReader(answer).ReadInt64();
        }

        public ControlRequests AllReduceRequests(ControlRequests local)
        {
            PeerExchange peerExchange = push.peerExchange!;
            if (peerExchange.SetupsDiffer)
            {
                // Without the queue, the ranks reach no common step, so requests travel asynchronously.
                peerExchange.Request(local);
                return peerExchange.ConsumeRequests();
            }

            return (ControlRequests)peerExchange.AllReduceFlags("the agreement to save or stop", (int)local);
        }
    }

    /// <summary>
    /// Takes chunks, which are parts of global batches, from the queue on rank 0. The queue's workers are the ranks that were alive at the
    /// start of the training run.
    /// </summary>
    private sealed class StepQueue(GossipPush push) : IStepQueue
    {
        private const int StepsBetweenReports = 4;

        private ChunkClient? chunkClient;
        private long reportedStep;

        public int Worker => Array.IndexOf(push.workerRanks, push.network.Rank);

        public int Workers => push.workerRanks.Length;

        public bool AllowsUnequalWork => !push.options.EqualShares;

        public bool LeavesLastSaveToOthers => !push.network.IsAbandoned && push.peerExchange is PeerExchangeClient { MustSave: false };

        public bool IsSetupEqualOnAllRanks(string setup)
        {
            push.isTraining = true;
            push.isCustomLoop = false;
            PeerExchange peerExchange = push.peerExchange!;
            // A rejoining rank got the result when it was admitted.
            if (push.isRejoining) return !peerExchange.SetupsDiffer;
            byte[] answer = peerExchange.RunRound("the comparison of the setups", Encoding.UTF8.GetBytes(setup), CompareAll);
            peerExchange.SetupsDiffer = answer is not [1];
            return !peerExchange.SetupsDiffer;

            static byte[] CompareAll(byte[]?[] setups) =>
                setups.OfType<byte[]>().All(peerSetup => peerSetup.AsSpan().SequenceEqual(setups[0])) ? [1] : [0];
        }

        public void Begin(bool isPinned)
        {
            reportedStep = 0;
            if (!push.isRejoining) push.peerExchange!.RunRound("the start of a fit", [], StartServer);
            push.mixer!.AllowRelays();
            if (push.peerExchange is not PeerExchangeClient client) return;
            // Rank 0 has answered the previous run's requests before that round, so all stale grants have arrived.
            client.DiscardGrants();
            chunkClient = new ChunkClient(client);

            byte[] StartServer(byte[]?[] all)
            {
                push.server!.Chunks = new ChunkServer(push.workerRanks, isPinned);
                return [];
            }
        }

        public ChunkGrant Take(ChunkRequest request)
        {
            using var timer = push.TimeCommunication();
            push.server?.DropStalled();
            // Nobody is admitted before the first step, because a restarted rank would repeat the initial collectives alone.
            if (push.server is { HasRejoinRequest: true } && request.Step > 0) AdmitRestartedRanks(request.Step);
            ChunkGrant grant = chunkClient?.AcquireChunk(request) ?? push.server!.Chunks!.GrantChunk(0, request);
            if (request.Step >= reportedStep + StepsBetweenReports)
            {
                reportedStep = request.Step;
                push.server?.PublishQueue();
            }

            return grant;
        }

        public void WaitForAllWorkers()
        {
            push.AverageModels();
            push.mixer!.AllowRelays();
        }

        public ChunkGrant? Salvage()
        {
            if (!push.isTraining) return null;
            ChunkGrant? progress =
                push.peerExchange is PeerExchangeClient client ? client.LatestProgress : push.server!.Chunks!.DescribeProgress(0);
            // An interrupted average has removed all push-sum weight, and has left the last estimate in local.
            if (push.mixer!.Sum.Weight > 0) push.mixer.Sum.ComputeEstimate(push.local);
            push.parameters!.Write(push.local);
            push.CopyMastersToModel();
            return progress;
        }

        public void UpdateRejoinedRanks()
        {
            Tensor[] tensors = ModelHandshake.ListTensors(push.model!);
            byte[] values = push.broadcast!.Run(
                "the broadcast of the best model", () => push.Restarts > 0 ? TensorBytes.Read(tensors) : []);
            if (values.Length > 0) TensorBytes.Write(tensors, values);
        }

        // No rank can have completed a collective after this step, because rank 0 has not finished the step.
        private void AdmitRestartedRanks(long step) => push.server!.AdmitRestartedRanks((peer, fingerprint) =>
        {
            push.server.Chunks!.Rejoin(peer, step);
            return push.AnswerRejoinRequest(peer, fingerprint, push.firstStep + step);
        });
    }
}
