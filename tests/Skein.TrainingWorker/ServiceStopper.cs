using System.Runtime.InteropServices;
using System.Text.RegularExpressions;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Hosting;
using Microsoft.Extensions.Logging;

namespace Skein.TrainingWorker;

/// <summary>
/// Stops a service from within its process, so that the service holds no code for tests and cannot run far past the chosen moment. It
/// follows the service's events: the messages in its log, and the names of the files that appear in its working directory.
/// </summary>
/// <remarks>
/// It waits for an event that matches <c>STOP_AFTER</c>, and then for one that matches <c>STOP_FROM</c>. Counting from that one, it stops
/// at the event <c>STOP_AT</c>, or earlier at one that matches <c>STOP_UNTIL</c>. <c>STOP_BY</c> is Token, Terminate or Kill.
/// </remarks>
internal sealed class ServiceStopper(IHost host) : ILoggerProvider, ILogger
{
    private const int KillSignal = 9, TerminateSignal = 15;

    private readonly Lock gate = new();
    private readonly FileSystemWatcher files = new(Environment.CurrentDirectory) { IncludeSubdirectories = true };
    private bool isArmed;
    private bool hasStopped;
    private int count;

    public static void Attach(IHost host)
    {
        var stopper = new ServiceStopper(host);
        host.Services.GetRequiredService<ILoggerFactory>().AddProvider(stopper);
        stopper.files.Created += (_, file) => stopper.See(file.Name!);
        stopper.files.Renamed += (_, file) => stopper.See(file.Name!);
        stopper.files.EnableRaisingEvents = true;
    }

    public ILogger CreateLogger(string categoryName) => this;

    public IDisposable? BeginScope<TState>(TState state) where TState : notnull => null;

    public bool IsEnabled(LogLevel logLevel) => true;

    public void Log<TState>(
        LogLevel logLevel, EventId eventId, TState state, Exception? exception, Func<TState, Exception?, string> formatter) =>
        See(formatter(state, exception));

    public void Dispose() => files.Dispose();

    private static string Setting(string name) => Environment.GetEnvironmentVariable($"STOP_{name}")!;

    [DllImport("libc", EntryPoint = "kill")]
    private static extern int SendSignal(int process, int signal);

    private void See(string happening)
    {
        if (!IsMomentToStop(happening)) return;
        // The host's logger writes on another thread, and loses its last lines in a kill.
        Console.WriteLine($"STOP at {happening}");
        var lifetime = host.Services.GetRequiredService<IHostApplicationLifetime>();
        if (Setting("BY") != "Token")
        {
            _ = SendSignal(Environment.ProcessId, Setting("BY") == "Kill" ? KillSignal : TerminateSignal);
            lifetime.ApplicationStopping.WaitHandle.WaitOne(TimeSpan.FromMinutes(1));
            return;
        }

        BackgroundService service = host.Services.GetServices<IHostedService>().OfType<BackgroundService>().Single();
        lifetime.StopApplication();
        // The host would cancel the token only after its server has drained, which a short job may outrun.
        _ = service.StopAsync(new CancellationToken(canceled: true));
    }

    private bool IsMomentToStop(string happening)
    {
        lock (gate)
        {
            isArmed |= Regex.IsMatch(happening, Setting("AFTER"));
            if (!isArmed || hasStopped) return false;
            if (count > 0 || Regex.IsMatch(happening, Setting("FROM"))) count++;
            hasStopped = count == int.Parse(Setting("AT")) || Regex.IsMatch(happening, Setting("UNTIL"));
            return hasStopped;
        }
    }
}
