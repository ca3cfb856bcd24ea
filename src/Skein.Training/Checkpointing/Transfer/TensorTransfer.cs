using static TorchSharp.torch;

namespace Skein.Training.Checkpointing.Transfer;

/// <summary>A list of state tensors that one rank sends to another, while the rest of the group may only wait.</summary>
/// <param name="Sender">The rank that has the tensors.</param>
/// <param name="Target">The rank that receives them.</param>
/// <param name="Parts">The tensors' descriptions, which every rank knows.</param>
/// <param name="Tensors">The sender's values, or the target's buffers. Other ranks need none.</param>
internal sealed record TensorTransfer(int Sender, int Target, PartDescription[] Parts, StateTensor[]? Tensors)
{
    /// <summary>
    /// Runs all transfers concurrently. The group synchronizes whenever a rank has sent or received
    /// <see cref="PeriodicBarrier.IntervalBytes"/>, so that idle ranks do not time out. Collective.
    /// </summary>
    public static void RunAll(ProcessGroup group, List<TensorTransfer> transfers)
    {
        var sent = new long[group.WorldSize];
        var received = new long[group.WorldSize];
        List<CollectiveHandle> sends = [];
        List<(Tensor Buffer, int Sender)> receives = [];
        foreach ((TensorTransfer transfer, int position) in Interleave(transfers))
        {
            (int sender, int target, PartDescription[] parts, StateTensor[]? tensors) = transfer;
            if (Math.Max(sent[sender], received[target]) >= PeriodicBarrier.IntervalBytes)
            {
                CompletePending();
                group.Barrier();
            }

            sent[sender] += parts[position].Metadata.Bytes;
            received[target] += parts[position].Metadata.Bytes;
            if (sender == group.Rank) sends.AddRange(StateMessages.BeginSend(tensors![position].Value, new(group, target)));
            if (target == group.Rank) receives.Add((tensors![position].Value, sender));
        }

        CompletePending();

        void CompletePending()
        {
            foreach ((Tensor buffer, int sender) in receives) StateMessages.Relay(buffer, new(group, sender), null);
            foreach (CollectiveHandle send in sends) send.Wait();
            receives.Clear();
            sends.Clear();
            Array.Clear(sent);
            Array.Clear(received);
        }
    }

    /// <summary>
    /// Lists the first tensor of every transfer, then the second, and so on, which keeps all links busy between barriers.
    /// </summary>
    private static IEnumerable<(TensorTransfer Transfer, int Position)> Interleave(List<TensorTransfer> transfers)
    {
        int longest = transfers.Select(static transfer => transfer.Parts.Length).DefaultIfEmpty().Max();
        for (int position = 0; position < longest; position++)
        {
            foreach (TensorTransfer transfer in transfers)
            {
                if (position < transfer.Parts.Length) yield return (transfer, position);
            }
        }
    }
}
