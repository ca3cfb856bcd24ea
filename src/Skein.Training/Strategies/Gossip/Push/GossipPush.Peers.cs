using System.Diagnostics;
using System.Text;
using Skein.Collectives;
using Skein.Collectives.Rendezvous;
using Skein.Core;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>The other ranks as a trainer sees them.</content>
public sealed partial class GossipPush
{
    /// <summary>Agrees with the other ranks through rank 0.</summary>
    private sealed class Peers(GossipPush push) : IOtherRanks
    {
        public IReadOnlyList<ProcessGroup> Groups => [];

        public void Abandon(string reason) => push.network.Abandon(reason);

        public string? FindDifference(string[] facts) => null;

        public void ExplainLeaving(Exception? error) => push.peerExchange?.ExplainLeaving(error);

        public void ReportProgress() => push.peerExchange!.ReportProgress();

        // A rank that rejoins a fit has missed this round, and needs no checkpoint.
        public long BroadcastFromFirst(long local) =>
            push.isRejoining ? local : new FrameReader(push.peerExchange!.RunRound(
                "a broadcast from rank 0", [], _ => BitConverter.GetBytes(local))).ReadInt64();

        public ControlRequests AllReduceRequests(ControlRequests local)
        {
            PeerExchange peerExchange = push.peerExchange!;
            if (!peerExchange.SetupsDiffer) return (ControlRequests)peerExchange.AllReduceFlags("the agreement to save or stop", (int)local);
            peerExchange.Request(local);
            return peerExchange.ConsumeRequests();
        }
    }

    /// <summary>Takes chunks from the queue on rank 0. Its workers are the ranks that were alive at the start of the fit.</summary>
    private sealed class StepQueue(GossipPush push) : IStepQueue
    {
        private const int StepsBetweenReports = 4;

        private ChunkClient? chunkClient;
        private long reportedStep;

        public int Worker => Array.IndexOf(push.workerRanks, push.network.Rank);

        public int Workers => push.workerRanks.Length;

        public bool AllowsSharing => !push.options.EqualShares;

        public bool LeavesLastSaveToOthers => !push.network.IsAbandoned && push.peerExchange is PeerExchangeClient { MustSave: false };

        public bool IsSetupEqualOnAllRanks(string setup)
        {
            push.isTraining = true;
            push.isCustomLoop = false;
            PeerExchange peerExchange = push.peerExchange!;
            // A rank that rejoins has been told on its admission.
            if (push.isRejoining) return !peerExchange.SetupsDiffer;
            byte[] answer = peerExchange.RunRound("the comparison of the setups", Encoding.UTF8.GetBytes(setup), CompareAll);
            peerExchange.SetupsDiffer = answer is not [1];
            return !peerExchange.SetupsDiffer;

            static byte[] CompareAll(byte[]?[] all) => all.OfType<byte[]>().All(peerSetup => peerSetup.AsSpan().SequenceEqual(all[0])) ? [1] : [0];
        }

        public void Begin(bool isPinned)
        {
            reportedStep = 0;
            if (!push.isRejoining) push.peerExchange!.RunRound("the start of a fit", [], StartServer);
            push.mixer!.AllowRelays();
            if (push.peerExchange is not PeerExchangeClient client) return;
            // Rank 0 has answered the last fit's requests before that round.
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
            long start = Stopwatch.GetTimestamp();
            push.server?.DropStalled();
            // Before its first step, a fit has collectives that a restarted rank would repeat alone.
            if (push.server is { HasRejoinRequest: true } && request.Step > 0) AdmitRestartedRanks(request.Step);
            ChunkGrant grant = chunkClient?.AcquireChunk(request) ?? push.server!.Chunks!.GrantChunk(0, request);
            if (request.Step >= reportedStep + StepsBetweenReports)
            {
                reportedStep = request.Step;
                push.server?.PublishQueue();
            }

            push.CommunicationTime += Stopwatch.GetElapsedTime(start);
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
            ChunkGrant? progress = push.peerExchange is PeerExchangeClient client ? client.LatestProgress : push.server!.Chunks!.DescribeProgress(0);
            // An interrupted average has taken all weight, and has left the last estimate in place.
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

        // No rank can have passed a collective after this step, since rank 0 has not ended it.
        private void AdmitRestartedRanks(long step) => push.server!.AdmitRestartedRanks((peer, fingerprint) =>
        {
            push.server.Chunks!.Rejoin(peer, step);
            return push.AnswerRejoinRequest(peer, fingerprint, push.firstStep + step);
        });
    }
}
