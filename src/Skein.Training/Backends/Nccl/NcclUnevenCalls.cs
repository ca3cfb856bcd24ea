namespace Skein.Training.Backends.Nccl;

/// <summary>
/// Collectives of unequal parts, which NCCL lacks. Each is a group of calls that NCCL launches together. Counts are in bytes, and all ranks
/// skip an empty part.
/// </summary>
internal static class NcclUnevenCalls
{
    /// <summary>Broadcasts each rank's part. NCCL reads <paramref name="input"/> only on a broadcast's root.</summary>
    public static int AllGather(nint input, nint output, long[] counts, nint communicator, nint stream) => RunAsGroup(
        Split(output, counts).Select(part => Nccl.Broadcast(input, part.Address, part.Bytes, Nccl.Uint8, part.Rank, communicator, stream)));

    /// <summary>Sends a part to each rank, including this one, and receives one. A group's messages do not block each other.</summary>
    public static int AllToAll(nint input, long[] sent, nint output, long[] received, nint communicator, nint stream)
    {
        IEnumerable<int> sends =
            Split(input, sent).Select(part => Nccl.Send(part.Address, part.Bytes, Nccl.Uint8, part.Rank, communicator, stream));
        IEnumerable<int> receives =
            Split(output, received).Select(part => Nccl.Recv(part.Address, part.Bytes, Nccl.Uint8, part.Rank, communicator, stream));
        return RunAsGroup(sends.Concat(receives));
    }

    // Enumerating makes the calls. The group must end even after an error, or it would swallow this thread's later calls.
    private static int RunAsGroup(IEnumerable<int> calls)
    {
        int started = Nccl.GroupStart();
        if (started != Nccl.Success) return started;
        int error = calls.FirstOrDefault(static result => result is not (Nccl.Success or Nccl.InProgress), Nccl.Success);
        int ended = Nccl.GroupEnd();
        return error == Nccl.Success ? ended : error;
    }

    private static IEnumerable<(int Rank, nint Address, nuint Bytes)> Split(nint address, long[] counts)
    {
        for (int rank = 0; rank < counts.Length; rank++)
        {
            if (counts[rank] > 0) yield return (rank, address, (nuint)counts[rank]);
            address += (nint)counts[rank];
        }
    }
}
