// One rank of a job that a test has started: joins it, says "joined", plays the scenario of the first argument, and ends
// with 0, or with 1 and the error's type and message. With "commands PROGRAM" it is no rank, but runs that program again and again.
// With "signals [CHILD...]" it reports the signals that it gets.
using Skein.Collectives;
using Skein.TestWorker;

if (args is ["commands", string program])
{
    Commands.Serve(program);
    return 0;
}

if (args is ["signals", .. string[] child])
{
    return child is ["close-console"] ? Signals.CloseConsole() : Signals.Serve(child);
}

try
{
    Action<ProcessGroup, string[]> scenario = Scenarios.Find(args[0]);
    await using ProcessGroup group = await ProcessGroup.InitializeAsync();
    Console.WriteLine("joined");
    try
    {
        scenario(group, args[1..]);
    }
    catch (Exception error) when (error is not SkeinException)
    {
        group.ExplainLeaving(error);
        throw;
    }

    return 0;
}
catch (Exception error)
{
    await Console.Error.WriteLineAsync($"{error.GetType().Name}: {error.Message}");
    return 1;
}
