# Packages programs that are already built: `make rpm`. They need the C library of the host that built them, or a newer one.

%global debug_package %{nil}
%global __brp_compress %{nil}
%global _build_id_links none
%global _binary_payload w3.zstdio

Name: pgtandem
Version: %{program_version}
Release: 1
License: PostgreSQL
Summary: High availability for PostgreSQL: the operator's command

%description
The command that shows and operates clusters, the manual, alert rules and a dashboard for Grafana.

%package monitor
Summary: High availability for PostgreSQL: the monitor
Requires: postgresql-server >= 15
Recommends: pgtandem

%description monitor
Decides which server takes the writes. Installing or upgrading it starts and stops nothing.

%post monitor
[ ! -d /run/systemd/system ] || systemctl daemon-reload || true

%preun monitor
%include %{checkout}/deploy/before-removal
[ "$1" != 0 ] || refuse_if_running pgtandem-monitor

%package keeper
Summary: High availability for PostgreSQL: the keeper
Requires: postgresql-server >= 15
Recommends: pgtandem

%description keeper
Runs the PostgreSQL of a data host. Installing or upgrading it starts and stops nothing.

%post keeper
[ ! -d /run/systemd/system ] || systemctl daemon-reload || true

%preun keeper
%include %{checkout}/deploy/before-removal
[ "$1" != 0 ] || refuse_if_running pgtandem-keeper

%install
cd %{checkout}
for program in pgtandem pgtandem-monitor pgtandem-keeper; do
  PREFIX=/usr DESTDIR=%{buildroot} deploy/install %{built}/$program
  install -D -m 0644 -t %{buildroot}%{_datadir}/licenses/$program LICENSE target/third-party.txt
  [ $program = pgtandem ] || install -D -m 0644 deploy/debian/$program.logrotate %{buildroot}/etc/logrotate.d/$program
done
install -d %{buildroot}/var/lib/postgresql

%files
%license %{_datadir}/licenses/pgtandem
%{_bindir}/pgtandem
%{_datadir}/bash-completion/completions/pgtandem
%{_datadir}/fish/vendor_completions.d/pgtandem.fish
%{_datadir}/zsh/site-functions/_pgtandem
%{_mandir}/man1/pgtandem[.-]*
%dir /etc/pgtandem
%config(noreplace) /etc/pgtandem/pgtandem.toml
%exclude %{_mandir}/man1/pgtandem-keeper[.-]*
%exclude %{_mandir}/man1/pgtandem-monitor[.-]*
%{_datadir}/doc/pgtandem
%{_datadir}/pgtandem/monitoring

%files monitor
%license %{_datadir}/licenses/pgtandem-monitor
%{_bindir}/pgtandem-monitor
%{_datadir}/bash-completion/completions/pgtandem-monitor
%{_datadir}/fish/vendor_completions.d/pgtandem-monitor.fish
%{_datadir}/zsh/site-functions/_pgtandem-monitor
%{_mandir}/man1/pgtandem-monitor[.-]*
%dir /etc/pgtandem
%config(noreplace) /etc/pgtandem/monitor.toml
%config(noreplace) /etc/logrotate.d/pgtandem-monitor
/usr/lib/systemd/system/pgtandem-monitor.service

%files keeper
%license %{_datadir}/licenses/pgtandem-keeper
%{_bindir}/pgtandem-keeper
%{_datadir}/bash-completion/completions/pgtandem-keeper
%{_datadir}/fish/vendor_completions.d/pgtandem-keeper.fish
%{_datadir}/zsh/site-functions/_pgtandem-keeper
%{_mandir}/man1/pgtandem-keeper[.-]*
%dir /etc/pgtandem
%config(noreplace) /etc/pgtandem/keeper.toml
%config(noreplace) /etc/logrotate.d/pgtandem-keeper
/usr/lib/systemd/system/pgtandem-keeper.service
%{_datadir}/pgtandem/archive
%{_datadir}/pgtandem/hooks
%attr(0755, postgres, postgres) %dir /var/lib/postgresql
