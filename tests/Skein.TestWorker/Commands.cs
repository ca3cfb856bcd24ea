using System.Reflection;
using System.Runtime.InteropServices;
using System.Text.Json;
using Skein.Core.Chaos;

namespace Skein.TestWorker;

/// <summary>Runs the entry point of <c>skein</c> repeatedly in this process, which so loads and compiles everything once.</summary>
internal static class Commands
{
    private const BindingFlags PrivateInstance = BindingFlags.NonPublic | BindingFlags.Instance;

    /// <summary>
    /// Runs one <see cref="Request"/> for each line of stdin. On stdout and on stderr, a command's output is followed by a zero byte and
    /// the exit code as one byte. The same bytes announce that the process is ready.
    /// </summary>
    public static void Serve(string program)
    {
        MethodInfo main = Assembly.LoadFrom(program).EntryPoint!;
        // A request for a dump may arrive just before a command handles it.
        using var quit = PosixSignalRegistration.Create(PosixSignal.SIGQUIT, static signal => signal.Cancel = true);
        EndOutput(0);
        while (Console.ReadLine() is { } line)
        {
            Request request = JsonSerializer.Deserialize<Request>(line)!;
            ImitateNewProcess(request);
            int code = (int)main.Invoke(null, [request.Arguments])!;
            // The test is about to delete the command's folder.
            Environment.CurrentDirectory = AppContext.BaseDirectory;
            EndOutput(code);
        }
    }

    private static void EndOutput(int code)
    {
        using Stream output = Console.OpenStandardOutput();
        using Stream errors = Console.OpenStandardError();
        output.Write([0, (byte)code]);
        errors.Write([0, (byte)code]);
    }

    // By reflection, so that the product needs no switches for its tests.
    private static void ImitateNewProcess(Request request)
    {
        foreach (string name in Environment.GetEnvironmentVariables().Keys) Environment.SetEnvironmentVariable(name, null);
        foreach ((string name, string value) in request.Variables) Environment.SetEnvironmentVariable(name, value);
        Environment.CurrentDirectory = request.Folder;

        // A launcher starts its ranks by repeating its own command line.
        string[] commandLine = [request.Program, .. request.Arguments];
        SetStaticField(typeof(Environment), "s_processPath", request.Program);
        SetStaticField(typeof(Environment), "s_commandLineArgs", commandLine);

        // It also drops a line that repeats the last one.
        Type output = Type.GetType("Skein.Hosting.Launching.WorkerOutput, Skein.Hosting", throwOnError: true)!;
        SetStaticField(output, "lastShown", Array.Empty<byte>());
        ReloadInjectedFaults();
        ForgetHeartbeats();
    }

    // The others wait less for a process whose earlier heartbeats were regular.
    private static void ForgetHeartbeats()
    {
        Type timeout = Type.GetType("Skein.Collectives.Membership.AdaptiveTimeout, Skein.Collectives", throwOnError: true)!;
        object histories = timeout.GetField("ByClock", BindingFlags.NonPublic | BindingFlags.Static)!.GetValue(null)!;
        histories.GetType().GetMethod("Clear")!.Invoke(histories, null);
    }

    private static void ReloadInjectedFaults()
    {
        Func<string, string?> read = Environment.GetEnvironmentVariable;
        object reloaded = typeof(InjectedFaults).GetConstructors(PrivateInstance).Single().Invoke([read]);
        foreach (FieldInfo field in typeof(InjectedFaults).GetFields(PrivateInstance))
        {
            field.SetValue(InjectedFaults.OfThisProcess, field.GetValue(reloaded));
        }
    }

    private static void SetStaticField(Type type, string name, object value)
    {
        FieldInfo field = type.GetField(name, BindingFlags.NonPublic | BindingFlags.Static)
            ?? throw new MissingFieldException(type.FullName, name);
        field.SetValue(null, value);
    }

    /// <summary>The executable, arguments, working directory and complete environment of a command.</summary>
    internal sealed record Request(string Program, string[] Arguments, string Folder, Dictionary<string, string> Variables);
}
