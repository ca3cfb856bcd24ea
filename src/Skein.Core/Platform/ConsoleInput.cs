using System.Diagnostics;
using System.Text;
using Skein.Core.Platform.Posix;

namespace Skein.Core.Platform;

/// <summary>Gives one worker the launcher's standard input, or an input that has ended.</summary>
/// <remarks>
/// The worker inherits the input, and the launcher never reads it. So input that the program does not ask for stays for the next command,
/// and no shell stops the launcher with SIGTTIN. Only a Windows console is relayed, because the worker has a hidden console of its own.
/// </remarks>
internal sealed class ConsoleInput
{
    private static readonly Lock Gate = new();

    // A read of the console cannot be cancelled, so one thread serves a worker and those that replace it.
    private static Thread? relay;
    private static Stream? relayTarget;

    private readonly Route route;
    private readonly byte[]? terminalModes;

    /// <param name="isWanted">Whether the worker is the one that gets the input.</param>
    public ConsoleInput(bool isWanted)
    {
        route = isWanted ? ChooseRoute() : Route.Closed;
        if (route == Route.Inherited && !OperatingSystem.IsWindows()) terminalModes = PosixTerminal.ReadModes();
    }

    private enum Route { Closed, Inherited, Relayed }

    /// <summary>The value for <see cref="ProcessStartInfo.RedirectStandardInput"/>.</summary>
    public bool IsRedirected => route != Route.Inherited;

    public void OnStart(Process worker)
    {
        if (route == Route.Closed) worker.StandardInput.Close();
        if (route != Route.Relayed) return;
        lock (Gate)
        {
            relayTarget = worker.StandardInput.BaseStream;
            if (relay is { IsAlive: true }) return;
            relay = new Thread(Relay) { IsBackground = true, Name = "Skein console input" };
            relay.Start();
        }
    }

    /// <summary>Repairs the terminal after a kill: a .NET program that reads it turns its echo off until the program exits.</summary>
    public void OnExit(int exitCode)
    {
        if (terminalModes is not null && exitCode > SystemProcesses.SignalExit) PosixTerminal.RestoreModes(terminalModes);
    }

    private static Route ChooseRoute()
    {
        if (Console.IsInputRedirected) return Route.Inherited;
        if (OperatingSystem.IsWindows()) return Route.Relayed;
        // Job control does not reach a worker's session, so the worker would take the keys that are meant for the shell.
        return PosixTerminal.IsInBackground ? Route.Closed : Route.Inherited;
    }

    private static void Relay()
    {
        string? line;
        do
        {
            line = ReadLine();
            Forward(line);
        }
        while (line is not null);
    }

    private static string? ReadLine()
    {
        try
        {
            return Console.ReadLine();
        }
        catch (IOException)
        {
            return null;
        }
    }

    private static void Forward(string? line)
    {
        Stream target;
        lock (Gate) target = relayTarget!;
        try
        {
            if (line is null)
            {
                target.Close();
                return;
            }

            target.Write(Encoding.UTF8.GetBytes(line + Environment.NewLine));
            target.Flush();
        }
        catch (Exception error) when (error is IOException or ObjectDisposedException)
        {
            // The worker has exited, or closed its input.
        }
    }
}
