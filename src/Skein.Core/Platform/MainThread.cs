namespace Skein.Core.Platform;

/// <summary>Lends the main thread of one of Skein's own processes to training.</summary>
/// <remarks>
/// glibc gives every other thread heaps of 64 MiB. There, a larger tensor is mapped and unmapped in every step, whatever the allocator's
/// options. Only the main thread's heap can keep it.
/// </remarks>
internal static class MainThread
{
    // Set while the thread waits for work.
    private static TaskCompletionSource<Loan>? idle;

    /// <summary>Runs a program on another thread, lends the calling main thread meanwhile, and returns the exit code.</summary>
    public static int Lend(Func<int> main)
    {
        // Other systems have no such limit, and Windows gives its main thread too small a stack.
        if (!HostSystem.IsLinux) return main();
        Task<Loan> next = Offer();
        var exit = new TaskCompletionSource<int>();
        new Thread(() => exit.SetResult(RunProgram(main))) { Name = "skein-main" }.Start();
        while (Task.WaitAny(exit.Task, next) != 0)
        {
            Loan loan = next.Result;
            ExecutionContext.Run(loan.Context, static work => ((Action)work!)(), loan.Work);
            next = Offer();
            loan.Finish();
        }

        return exit.Task.Result;
    }

    /// <summary>Starts work on the main thread, unless that is busy or not lent. Neither function may throw.</summary>
    /// <param name="work">The work.</param>
    /// <param name="finish">Called afterwards, when the thread already accepts new work.</param>
    public static bool TryStart(Action work, Action finish)
    {
        if (ExecutionContext.Capture() is not { } context || Interlocked.Exchange(ref idle, null) is not { } waiting) return false;
        waiting.SetResult(new(context, work, finish));
        return true;
    }

    private static int RunProgram(Func<int> main)
    {
        int code = main();
        // Training that the program has abandoned must not keep the process alive.
        if (Interlocked.Exchange(ref idle, null) is null) Environment.Exit(code);
        return code;
    }

    private static Task<Loan> Offer()
    {
        var waiting = new TaskCompletionSource<Loan>();
        Volatile.Write(ref idle, waiting);
        return waiting.Task;
    }

    private sealed record Loan(ExecutionContext Context, Action Work, Action Finish);
}
