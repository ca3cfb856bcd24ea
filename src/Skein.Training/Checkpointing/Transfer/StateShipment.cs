using Skein.Collectives;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>Tensors that one rank sends to another, while the rest of the group may only wait.</summary>
/// <param name="Sender">The rank that has them.</param>
/// <param name="Target">The rank that receives them.</param>
/// <param name="Parts">Their descriptions, which every rank knows.</param>
/// <param name="Tensors">The sender's values, or the target's buffers. Other ranks need none.</param>
internal sealed record StateShipment(int Sender, int Target, PartDescription[] Parts, StateTensor[]? Tensors)
{
    /// <summary>
    /// Runs all shipments concurrently. The group synchronizes whenever a rank has sent or received
    /// <see cref="TransferPace.StretchBytes"/>, so that idle ranks do not time out. Collective.
    /// </summary>
    public static void DeliverAll(ProcessGroup group, List<StateShipment> shipments)
    {
        var sent = new long[group.WorldSize];
        var received = new long[group.WorldSize];
        List<CollectiveHandle> sends = [];
        List<(Tensor Buffer, int Sender)> receives = [];
        foreach (((int sender, int target, PartDescription[] parts, StateTensor[]? tensors), int position) in Interleave(shipments))
        {
            if (Math.Max(sent[sender], received[target]) >= TransferPace.StretchBytes)
            {
                CompleteStretch();
                group.Barrier();
            }

            sent[sender] += parts[position].Held.Bytes;
            received[target] += parts[position].Held.Bytes;
            if (sender == group.Rank) sends.AddRange(StateMessages.Post(tensors![position].Value, new(group, target)));
            if (target == group.Rank) receives.Add((tensors![position].Value, sender));
        }

        CompleteStretch();

        void CompleteStretch()
        {
            foreach ((Tensor buffer, int sender) in receives) StateMessages.Pass(buffer, new(group, sender), null);
            foreach (CollectiveHandle send in sends) send.Wait();
            receives.Clear();
            sends.Clear();
            Array.Clear(sent);
            Array.Clear(received);
        }
    }

    /// <summary>Lists the first tensor of every shipment, then the second, and so on, which keeps all links busy in a stretch.</summary>
    private static IEnumerable<(StateShipment Shipment, int Position)> Interleave(List<StateShipment> shipments)
    {
        int longest = shipments.Select(static shipment => shipment.Parts.Length).DefaultIfEmpty().Max();
        for (int position = 0; position < longest; position++)
        {
            foreach (StateShipment shipment in shipments)
            {
                if (position < shipment.Parts.Length) yield return (shipment, position);
            }
        }
    }
}
