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

        public string? Difference(string[] facts) => null;

        public void ExplainLeaving(Exception? error) => push.peerExchange?.ExplainLeaving(error);

        public void ReportProgress() => push.peerExchange!.ReportProgress();

        // A rank that rejoins a fit has missed this round, and needs no checkpoint.
        public long OfFirst(long local) =>
            push.comesBack ? local : new FrameReader(push.peerExchange!.Round(
                "a broadcast from rank 0", [], _ => BitConverter.GetBytes(local))).ReadInt64();

        public ControlRequests OfAny(ControlRequests local)
        {
            PeerExchange peerExchange = push.peerExchange!;
            if (!peerExchange.SetupsDiffer) return (ControlRequests)peerExchange.CombineFlags("the agreement to save or stop", (int)local);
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

        public int Worker => Array.IndexOf(push.workers, push.network.Rank);

        public int Workers => push.workers.Length;

        public bool AllowsSharing => !push.options.EqualShares;

        public bool LeavesLastSaveToOthers => !push.network.IsAbandoned && push.peerExchange is PeerExchangeClient { MustSave: false };

        public bool IsSetupEqualOnAllRanks(string setup)
        {
            push.training = true;
            push.isCustomLoop = false;
            PeerExchange peerExchange = push.peerExchange!;
            // A rank that rejoins has been told on its admission.
            if (push.comesBack) return !peerExchange.SetupsDiffer;
            byte[] answer = peerExchange.Round("the comparison of the setups", Encoding.UTF8.GetBytes(setup), CompareAll);
            peerExchange.SetupsDiffer = answer is not [1];
            return !peerExchange.SetupsDiffer;

            static byte[] CompareAll(byte[]?[] all) => all.OfType<byte[]>().All(one => one.AsSpan().SequenceEqual(all[0])) ? [1] : [0];
        }

        public void Begin(bool isPinned)
        {
            reportedStep = 0;
            if (!push.comesBack) push.peerExchange!.Round("the start of a fit", [], StartServer);
            push.exchange!.AllowRelays();
            if (push.peerExchange is not PeerExchangeClient client) return;
            // Rank 0 has answered the last fit's requests before that round.
            client.DiscardGrants();
            chunkClient = new ChunkClient(client);

            byte[] StartServer(byte[]?[] all)
            {
                push.host!.Chunks = new ChunkServer(push.workers, isPinned);
                return [];
            }
        }

        public ChunkGrant Take(ChunkRequest request)
        {
            long start = Stopwatch.GetTimestamp();
            push.host?.DropStalled();
            // Before its first step, a fit has collectives that a restarted rank would repeat alone.
            if (push.host is { IsAsked: true } && request.Step > 0) Admit(request.Step);
            ChunkGrant grant = chunkClient?.AcquireChunk(request) ?? push.host!.Chunks!.GrantChunk(0, request);
            if (request.Step >= reportedStep + StepsBetweenReports)
            {
                reportedStep = request.Step;
                push.host?.PublishQueue();
            }

            push.CommunicationTime += Stopwatch.GetElapsedTime(start);
            return grant;
        }

        public void WaitForAllWorkers()
        {
            push.AverageModels();
            push.exchange!.AllowRelays();
        }

        public ChunkGrant? Salvage()
        {
            if (!push.training) return null;
            ChunkGrant? progress = push.peerExchange is PeerExchangeClient client ? client.LatestProgress : push.host!.Chunks!.Describe(0);
            // An interrupted average has taken all weight, and has left the last estimate in place.
            if (push.exchange!.Sum.Weight > 0) push.exchange.Sum.Fold(push.local);
            push.parameters!.Write(push.local);
            push.GiveParameters();
            return progress;
        }

        public void UpdateRejoinedRanks()
        {
            Tensor[] tensors = ModelState.Of(push.model!);
            byte[] values = push.broadcast!.Run(
                "the broadcast of the best model", () => push.Restarts > 0 ? TensorBytes.Read(tensors) : []);
            if (values.Length > 0) TensorBytes.Write(tensors, values);
        }

        // No rank can have passed a collective after this step, since rank 0 has not ended it.
        private void Admit(long step) => push.host!.Admit((peer, fingerprint) =>
        {
            push.host.Chunks!.Rejoin(peer, step);
            return push.Welcome(peer, fingerprint, push.firstStep + step);
        });
    }
}
