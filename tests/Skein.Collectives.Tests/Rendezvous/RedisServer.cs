using System.Diagnostics;
using System.Globalization;
using Skein.TestKit;

namespace Skein.Collectives.Tests.Rendezvous;

/// <summary>A real redis-server with a password, on a port of its own, without persistence.</summary>
public sealed class RedisServer : IAsyncLifetime
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-redis-").FullName;
    private Process? process;

    public string Password { get; init; } = Guid.NewGuid().ToString("N");

    /// <summary>Returns the lines of redis.conf that make it listen on a port.</summary>
    public Func<int, string> Settings { get; init; } = static port => $"port {port}\n";

    public bool IsMissing { get; private set; }

    public string Address { get; private set; } = "";

    public string Configuration => $"{Address},password={Password}";

    public async ValueTask InitializeAsync()
    {
        // redis-server cannot choose its port: take one that is free now, and another one if it was taken meanwhile.
        for (int attempt = 1; attempt <= 5; attempt++)
        {
            int port = LoopbackPorts.Free();
            var start = new ProcessStartInfo("redis-server") { RedirectStandardOutput = true, RedirectStandardInput = true };
            start.ArgumentList.Add("-"); // The configuration comes through standard input, so that the password is in no process list.
            try
            {
                process = Process.Start(start)!;
            }
            catch (System.ComponentModel.Win32Exception)
            {
                IsMissing = true;
                return;
            }

            await process.StandardInput.WriteAsync(string.Create(
                CultureInfo.InvariantCulture,
                $"{Settings(port)}bind 127.0.0.1\nrequirepass {Password}\nsave \"\"\nappendonly no\ndir {folder}\n"));
            process.StandardInput.Close();
            Address = string.Create(CultureInfo.InvariantCulture, $"127.0.0.1:{port}");
            using var limit = new CancellationTokenSource(TimeSpan.FromSeconds(20));
            while (await process.StandardOutput.ReadLineAsync(limit.Token) is { } line)
            {
                if (!line.Contains("Ready to accept connections")) continue;
                _ = process.StandardOutput.ReadToEndAsync(CancellationToken.None);
                return;
            }
        }

        throw new InvalidOperationException("redis-server did not start");
    }

    public void SkipIfMissing() => Assert.SkipWhen(IsMissing, "redis-server is not installed (Debian: apt-get install redis-server)");

    public void Kill() => process?.Kill();

    public ValueTask DisposeAsync()
    {
        process?.Kill();
        process?.WaitForExit();
        process?.Dispose();
        // Another test may have had the folder of temporary files for itself when this one was made in it.
        if (Directory.Exists(folder)) Directory.Delete(folder, recursive: true);
        return ValueTask.CompletedTask;
    }
}
