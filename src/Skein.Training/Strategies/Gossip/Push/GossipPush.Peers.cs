using System.Text;
using Skein.Core.Wire;
using Skein.Core.Work;
using Skein.Training.Strategies;
using Skein.Training.Strategies.Gossip.Push;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>
/// The two interfaces through which a trainer coordinates the ranks: <see cref="Peers"/> for its small collectives, and
/// <see cref="StepQueue"/> for its samples. Both use <em>rounds</em>, in which each rank sends a message to rank 0 and waits for its
/// answer. A <em>rejoining</em> rank has restarted during a fit, and skips the rounds that the others ran at the fit's start.
/// </content>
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
    /// start of the training run. Rank 0 calls the queue directly, and the other ranks send it requests through a
    /// <see cref="ChunkClient"/>.
    /// </summary>
    private sealed class StepQueue(GossipPush push) : IStepQueue
    {
        // How often rank 0 sends the queue's progress to all ranks, any of which may have to save the job after a failure.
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
            // Rank 0 creates the queue. From then on, a rank may also push between its steps, to pass on the weight that it receives.
            if (!push.isRejoining) push.peerExchange!.RunRound("the start of a fit", [], StartServer);
            push.mixer!.AllowRelays();
            if (push.peerExchange is not PeerExchangeClient client) return;
            // Discard the chunks granted in the previous run. All have arrived, because rank 0 sent them before its answer to the round.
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

        /// <summary>After a failure, sets the model to this rank's x / w for a last checkpoint, and returns the queue's progress.</summary>
        public ChunkGrant? Salvage()
        {
            if (!push.isTraining) return null;
            ChunkGrant? progress =
                push.peerExchange is PeerExchangeClient client ? client.LatestProgress : push.server!.Chunks!.DescribeProgress(0);
            // If an exact average was interrupted, w is 0, and the estimate already holds the last x / w.
            if (push.mixer!.Sum.Weight > 0) push.mixer.Sum.ComputeEstimate(push.estimate);
            push.parameters!.Write(push.estimate);
            push.CopyMastersToModel();
            return progress;
        }

        /// <summary>Broadcasts rank 0's best model if any rank has rejoined, and so may have missed it. Collective.</summary>
        public void UpdateRejoinedRanks()
        {
            Tensor[] tensors = ModelHandshake.ListTensors(push.model!);
            byte[] values = push.broadcast!.Run(
                "the broadcast of the best model", () => push.Restarts > 0 ? TensorBytes.Read(tensors) : []);
            if (values.Length > 0) TensorBytes.Write(tensors, values);
        }

        // Admits restarted ranks at rank 0's current step. They miss no later collective, because none can complete without rank 0.
        private void AdmitRestartedRanks(long step) => push.server!.AdmitRestartedRanks((peer, fingerprint) =>
        {
            push.server.Chunks!.Rejoin(peer, step);
            return push.AnswerRejoinRequest(peer, fingerprint, push.firstStep + step);
        });
    }
}
