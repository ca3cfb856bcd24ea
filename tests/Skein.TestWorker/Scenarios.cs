using System.Globalization;
using System.Runtime.InteropServices;
using Skein.Collectives;

namespace Skein.TestWorker;

/// <summary>What a rank can be told to do.</summary>
internal static class Scenarios
{
    public static Action<ProcessGroup, string[]> Find(string name) => name switch
    {
        "all-reduce-forever" => AllReduceForever,
        "all-reduce-until" => AllReduceUntil,
        "abort" => Abort,
        "meet-again-until" => MeetAgainUntil,
        "block-pool" => BlockPool,
        "check" => Check,
        "different-calls" => DifferentCalls,
        "leave-out" => LeaveOut,
        _ => throw new ArgumentException($"no scenario '{name}'"),
    };

    /// <summary>all-reduce-forever FLOATS: says "running" after the first, and goes on until something stops it.</summary>
    private static void AllReduceForever(ProcessGroup group, string[] arguments)
    {
        float[] buffer = new float[int.Parse(arguments[0], CultureInfo.InvariantCulture)];
        group.AllReduce(buffer.AsSpan());
        Console.WriteLine("running");
        while (true) group.AllReduce(buffer.AsSpan());
    }

    /// <summary>abort: native code of rank 1 ends its process after a hundred all-reduces.</summary>
    private static void Abort(ProcessGroup group, string[] arguments)
    {
        float[] buffer = new float[10];
        for (int calls = 0; group.Rank != 1 || calls < 100; calls++) group.AllReduce(buffer.AsSpan());
        AbortProcess();
    }

    [DllImport("libc", EntryPoint = "abort")]
    private static extern void AbortProcess();

    /// <summary>block-pool TASKS: all-reduces after that many tasks have blocked threads of the pool for 12 seconds.</summary>
    private static void BlockPool(ProcessGroup group, string[] arguments)
    {
        Task[] blocking = [.. Enumerable.Range(0, int.Parse(arguments[0], CultureInfo.InvariantCulture)).Select(static _ =>
            Task.Run(static () => Thread.Sleep(TimeSpan.FromSeconds(12))))];
        Task.WaitAll(blocking);
        group.AllReduce(new float[1].AsSpan());
        Console.WriteLine("checked");
    }

    /// <summary>
    /// all-reduce-until FILE: says "running" after the first and "checked" after the last, once the file exists; checks every result.
    /// </summary>
    private static void AllReduceUntil(ProcessGroup group, string[] arguments)
    {
        int n = group.WorldSize;
        float[] buffer = new float[10_000];
        bool first = true;
        do
        {
            for (int i = 0; i < buffer.Length; i++) buffer[i] = group.Rank + i;

            // Rank 0 decides, so that all end after the same call.
            buffer[0] = group.Rank == 0 && File.Exists(arguments[0]) ? 1 : 0;
            group.AllReduce(buffer.AsSpan());
            for (int i = 1; i < buffer.Length; i++) Expect(n * i + n * (n - 1) / 2, buffer[i], "all-reduce");
            if (first) Console.WriteLine("running");
            first = false;
            // It goes on for as long as a test waits for something else, and other tests need the cores.
            Thread.Sleep(20);
        }
        while (buffer[0] == 0);
        Console.WriteLine("checked");
    }

    /// <summary>meet-again-until FILE: as all-reduce-until, and when a rank is lost joins the job again and begins anew.</summary>
    private static void MeetAgainUntil(ProcessGroup group, string[] arguments)
    {
        while (true)
        {
            try
            {
                AllReduceUntil(group, arguments);
                return;
            }
            catch (PeerLostException)
            {
                Console.WriteLine("lost");
                ProcessGroup lost = group;
                group = ProcessGroup.InitializeAsync().GetAwaiter().GetResult();
                lost.DisposeAsync().AsTask().Wait();
            }
        }
    }

    /// <summary>different-calls: rank 0 sums while the others broadcast.</summary>
    private static void DifferentCalls(ProcessGroup group, string[] arguments)
    {
        group.Barrier();
        if (group.Rank == 0) group.AllReduce(new float[1000].AsSpan());
        else group.Broadcast(new float[1000].AsSpan());
        group.Barrier();
    }

    /// <summary>
    /// leave-out once|forever: twenty times two sums, of which rank 1 leaves out the eleventh; forever, it then makes no more calls.
    /// </summary>
    private static void LeaveOut(ProcessGroup group, string[] arguments)
    {
        float[] gradient = new float[10], loss = new float[10];
        for (int step = 0; step < 20; step++)
        {
            bool leavesOut = group.Rank == 1 && step == 5;
            if (leavesOut && arguments[0] == "forever") Thread.Sleep(Timeout.Infinite);
            if (!leavesOut) group.AllReduce(gradient.AsSpan());
            group.AllReduce(loss.AsSpan());
        }
    }

    /// <summary>check: a few calls of every kind with known results; says "checked" and the transport.</summary>
    private static void Check(ProcessGroup group, string[] arguments)
    {
        int n = group.WorldSize, rank = group.Rank;
        foreach (int length in new[] { 0, 1, 1009, 700_001 })
        {
            float[] buffer = [.. Enumerable.Range(0, length).Select(i => (float)(rank + i % 5))];
            group.AllReduce(buffer.AsSpan());
            for (int i = 0; i < length; i++) Expect(n * (i % 5) + n * (n - 1) / 2, buffer[i], $"all-reduce of {length}");
            CollectiveHandle broadcast = group.BroadcastAsync(buffer.AsMemory(), n - 1);
            int[] ranks = new int[n];
            group.AllGather<int>([rank], ranks);
            broadcast.Wait();
            for (int i = 0; i < n; i++) Expect(i, ranks[i], "all-gather");
        }

        ProcessGroup half = group.SplitAsync(rank % 2, rank).Result!;
        long[] members = [1];
        half.AllReduce(members.AsSpan());
        half.DisposeAsync().AsTask().Wait();
        Expect((n + 1 - rank % 2) / 2, members[0], "all-reduce in a subgroup");

        double[] message = [rank, 0.5];
        CollectiveHandle send = group.SendAsync<double>(message, (rank + 1) % n, tag: 3);
        double[] arrived = new double[2];
        group.Recv(arrived.AsSpan(), ProcessGroup.AnySource, tag: 3);
        send.Wait();
        Expect((rank + n - 1) % n + 0.5, arrived.Sum(), "message");
        Console.WriteLine($"checked {group.TransportName}");
    }

    private static void Expect(double expected, double actual, string what)
    {
        if (expected != actual) throw new InvalidOperationException($"{what} gave {actual} instead of {expected}");
    }
}
