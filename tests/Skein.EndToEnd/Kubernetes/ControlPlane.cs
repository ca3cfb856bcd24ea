using System.Diagnostics;
using System.Security.Cryptography;
using System.Text.Json;
using k8s;
using k8s.Models;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>A real Kubernetes control plane on loopback: etcd, the API server, the controllers and the scheduler. It has no node.</summary>
internal sealed class ControlPlane : IAsyncDisposable
{
    public const string Missing = "Kubernetes is not on PATH: install kubernetes-server, kubernetes-client and etcd from conda-forge";

    private const string Controllers = "job-controller,garbage-collector-controller,serviceaccount-controller,resourcequota-controller";

    private readonly DirectoryInfo folder = Directory.CreateTempSubdirectory("skein-kubernetes-");
    private readonly List<SkeinProcess> processes = [];
    private readonly int[] ports = LoopbackPorts.Free(3);

    /// <summary>The token of a user who may do everything.</summary>
    public string AdminToken { get; } = RandomNumberGenerator.GetHexString(32);

    /// <summary>The token of the user "guest", who has no role.</summary>
    public string GuestToken { get; } = RandomNumberGenerator.GetHexString(32);

    public string Address => $"https://127.0.0.1:{ports[2]}";

    /// <summary>The administrator's kubeconfig file.</summary>
    public string Config { get; private set; } = "";

    /// <summary>The administrator's client.</summary>
    public k8s.Kubernetes Client { get; private set; } = null!;

    /// <returns>Null if Kubernetes is not installed.</returns>
    public static async Task<ControlPlane?> StartAsync()
    {
        string[] path = (Environment.GetEnvironmentVariable("PATH") ?? "").Split(':');
        string[] programs = ["kube-apiserver", "kubectl", "etcd"];
        if (!programs.All(name => path.Any(folder => File.Exists(Path.Combine(folder, name))))) return null;
        for (int attempt = 1; ; attempt++)
        {
            var plane = new ControlPlane();
            if (await plane.TryStartAsync()) return plane;
            // Another process may have taken one of the ports.
            string log = string.Join('\n', plane.processes.SelectMany(static process => process.Errors.TakeLast(5)));
            await plane.DisposeAsync();
            if (attempt == 3) throw new InvalidOperationException($"the control plane did not start:\n{log}");
        }
    }

    /// <summary>Writes a kubeconfig file, and returns its path.</summary>
    public string WriteConfig(string token, string? server = null)
    {
        string file = PathOf($"{Guid.NewGuid():N}.yaml");
        File.WriteAllText(file, $$"""
            apiVersion: v1
            kind: Config
            clusters: [{ name: test, cluster: { server: "{{server ?? Address}}", certificate-authority: apiserver.crt } }]
            users: [{ name: test, user: { token: "{{token}}" } }]
            contexts: [{ name: test, context: { cluster: test, user: test } }]
            current-context: test
            """);
        return file;
    }

    /// <summary>Creates a namespace that enforces the restricted Pod Security level, and returns its name.</summary>
    public async Task<string> CreateNamespaceAsync()
    {
        string name = $"test-{Guid.NewGuid().ToString("N")[..8]}";
        var labels = new Dictionary<string, string>
        {
            ["pod-security.kubernetes.io/enforce"] = "restricted",
            ["pod-security.kubernetes.io/warn"] = "restricted",
        };
        await Client.CoreV1.CreateNamespaceAsync(new V1Namespace { Metadata = new() { Name = name, Labels = labels } });
        await UntilAsync(async () => (await Client.CoreV1.ListNamespacedServiceAccountAsync(name)).Items.Count > 0);
        return name;
    }

    /// <summary>Lists the Jobs, pods, Services and Secrets of a namespace.</summary>
    public async Task<string[]> ObjectsAsync(string space) =>
    [
        .. (await Client.BatchV1.ListNamespacedJobAsync(space)).Items.Select(static item => $"job/{item.Name()}"),
        .. (await Client.CoreV1.ListNamespacedPodAsync(space)).Items.Select(static item => $"pod/{item.Name()}"),
        .. (await Client.CoreV1.ListNamespacedServiceAsync(space)).Items.Select(static item => $"service/{item.Name()}"),
        .. (await Client.CoreV1.ListNamespacedSecretAsync(space)).Items.Select(static item => $"secret/{item.Name()}"),
    ];

    /// <summary>Has the API server validate manifests strictly, without storing them, and returns what it would have stored.</summary>
    public async Task<JsonElement[]> ValidateAsync(string manifests, string space)
    {
        string file = PathOf($"{Guid.NewGuid():N}.yaml");
        await File.WriteAllTextAsync(file, manifests);
        await using var kubectl = SkeinProcess.StartProgram(
            "kubectl", [("KUBECONFIG", Config)], "apply", "-f", file, "-n", space, "--dry-run=server", "--validate=strict",
            "--warnings-as-errors", "--cache-dir", PathOf("cache"), "-o", "json");
        Assert.True(await kubectl.ExitAsync() == 0, string.Join('\n', kubectl.Errors));
        return [.. JsonElement.Parse(string.Join('\n', kubectl.Output)).GetProperty("items").EnumerateArray()];
    }

    public static async Task UntilAsync(Func<Task<bool>> condition)
    {
        for (var waited = Stopwatch.StartNew(); !await condition(); await Task.Delay(250))
        {
            Assert.True(waited.Elapsed < TimeSpan.FromMinutes(4), "the cluster did not reach the expected state");
        }
    }

    public async ValueTask DisposeAsync()
    {
        Client?.Dispose();
        for (int i = processes.Count - 1; i >= 0; i--) await processes[i].DisposeAsync();
        folder.Delete(recursive: true);
    }

    private async Task<bool> TryStartAsync()
    {
        (string etcd, string peer, string key) = ($"http://127.0.0.1:{ports[0]}", $"http://127.0.0.1:{ports[1]}", PathOf("accounts.key"));
        using (var rsa = RSA.Create(2048)) await File.WriteAllTextAsync(key, rsa.ExportRSAPrivateKeyPem());
        await File.WriteAllTextAsync(PathOf("tokens.csv"), $"{AdminToken},admin,1,system:masters\n{GuestToken},guest,2\n");
        Task<int> store = Start(
            "etcd", "--data-dir=etcd", "--unsafe-no-fsync", $"--listen-client-urls={etcd}", $"--advertise-client-urls={etcd}",
            $"--listen-peer-urls={peer}", $"--initial-advertise-peer-urls={peer}", $"--initial-cluster=default={peer}");
        // The watch cache needs a newer etcd than conda-forge has.
        Task<int> server = Start(
            "kube-apiserver", $"--etcd-servers={etcd}", "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1",
            $"--secure-port={ports[2]}", "--endpoint-reconciler-type=none", "--watch-cache=false", "--cert-dir=.",
            "--token-auth-file=tokens.csv", "--authorization-mode=RBAC", $"--service-account-key-file={key}",
            $"--service-account-signing-key-file={key}", $"--service-account-issuer={Address}", "--service-cluster-ip-range=127.96.0.0/16",
            "--kubelet-preferred-address-types=InternalIP", "--enable-priority-and-fairness=false");
        Config = WriteConfig(AdminToken);

        // The key is written after the certificate.
        await UntilAsync(async () => HasExited() || (File.Exists(PathOf("apiserver.key")) && await IsReadyAsync()));
        if (HasExited()) return false;
        string[] common = [$"--kubeconfig={Config}", "--secure-port=0", "--leader-elect=false"];
        _ = Start("kube-controller-manager", [.. common, $"--controllers={Controllers}", $"--flex-volume-plugin-dir={PathOf("flex")}"]);
        _ = Start("kube-scheduler", common);
        return true;

        bool HasExited() => store.IsCompleted || server.IsCompleted;
    }

    private async Task<bool> IsReadyAsync()
    {
        Client ??= new k8s.Kubernetes(KubernetesClientConfiguration.BuildConfigFromConfigFile(Config));
        using var request = new HttpRequestMessage(HttpMethod.Get, $"{Address}/readyz");
        request.Headers.Authorization = new("Bearer", AdminToken);
        try
        {
            using HttpResponseMessage response = await Client.HttpClient.SendAsync(request);
            return response.IsSuccessStatusCode;
        }
        catch (HttpRequestException)
        {
            return false;
        }
    }

    private Task<int> Start(string program, params string[] arguments)
    {
        // Go's garbage collector otherwise takes a third of the start.
        var process = SkeinProcess.StartIn(folder.FullName, program, [("GOGC", "400")], arguments);
        processes.Add(process);
        return process.ExitAsync(Timeout.InfiniteTimeSpan);
    }

    private string PathOf(string name) => Path.Combine(folder.FullName, name);
}
