using Skein.Collectives.Calls;
using Skein.Collectives.Operations;

namespace Skein.Collectives.Tests.Calls;

public sealed class CallQueueTests
{
    private const int Threads = 4;
    private const int CallsEach = 5_000;

    [Fact]
    [Trait("Tier", "Full")]
    public void Calls_of_several_threads_run_one_at_a_time_each_thread_s_in_its_order_and_all_before_the_queue_closes()
    {
        int running = 0, overlaps = 0, disorders = 0, ran = 0;
        int[] last = new int[Threads];
        var queue = new CallQueue(
            (call, _) =>
            {
                if (Interlocked.Increment(ref running) != 1) Interlocked.Increment(ref overlaps);
                // The call's root stands for its thread, and its count for its number there.
                if (call.Count != ++last[call.Root]) disorders++;
                ran++;
                Interlocked.Decrement(ref running);
            },
            "queue");
        var threads = Enumerable.Range(0, Threads).Select(thread => new Thread(() =>
        {
            for (int number = 1; number <= CallsEach; number++)
            {
                var call = new CollectiveCall { Root = thread, Count = number };
                if (number % 3 != 0)
                {
                    queue.RunInTurn(call);
                    continue;
                }

                call.Handle = new CollectiveHandle();
                queue.Enqueue(call);
            }
        })).ToList();
        threads.ForEach(thread => thread.Start());
        threads.ForEach(thread => thread.Join());
        queue.Close();
        Assert.Equal((0, 0, Threads * CallsEach), (overlaps, disorders, ran));
        Assert.Throws<ObjectDisposedException>(() => queue.RunInTurn(new CollectiveCall()));
    }
}
