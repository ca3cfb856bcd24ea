using Skein.TestKit;

namespace Skein.Cli.Tests;

public sealed partial class MappedTypeTests
{
    private const int AsyncRows = 1000;

    [Fact]
    public async Task Asynchronous_calls_overlap_up_to_their_limit_and_keep_the_order()
    {
        var third = new TaskCompletionSource(TaskCreationOptions.RunContinuationsAsynchronously);
        var isDone = new bool[AsyncRows];
        string output = Path.Combine(folder, "mapped");

        await new JobRunner().MapAsync<Cell<int>, Cell<int>>(WriteNumbers(), output, async row =>
        {
            Assert.True(row.Value < 3 || isDone[row.Value - 3]);
            await Task.Yield();
            if (row.Value == 0) await third.Task.WaitAsync(Ranks.Limit, Token);
            if (row.Value == 2) third.SetResult();
            isDone[row.Value] = true;
            return [row];
        }, new() { ConcurrentCalls = 3 }, Token);

        Assert.Equal(Enumerable.Range(0, AsyncRows), (await ReadAsync<Cell<int>>(output)).Select(static row => row.Value));
    }

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    public async Task A_failure_or_a_cancellation_cancels_the_unfinished_calls(bool fails)
    {
        using var cancellation = CancellationTokenSource.CreateLinkedTokenSource(Token);
        CancellationToken given = default;

        Task map = new JobRunner().MapAsync<Cell<int>, Cell<int>>(WriteNumbers(), Path.Combine(folder, "mapped"), async (row, token) =>
        {
            given = token;
            if (fails && row.Value == 2) throw new TimeoutException("no answer");
            if (!fails && row.Value == 1) await cancellation.CancelAsync();
            await Task.Delay(Timeout.Infinite, token);
            return [];
        }, null, cancellation.Token).WaitAsync(Ranks.Limit, Token);

        if (fails) MessageAssert.Names("line 4…no answer", (await Assert.ThrowsAsync<JobFailedException>(() => map)).Message);
        else await Assert.ThrowsAnyAsync<OperationCanceledException>(() => map);
        Assert.True(given.IsCancellationRequested);
    }

    private string WriteNumbers() => WriteCsv($"value\n{string.Join('\n', Enumerable.Range(0, AsyncRows))}\n");
}
